"""Models and fakes for tests of singletons."""
