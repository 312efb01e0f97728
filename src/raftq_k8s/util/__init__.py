"""Small utilities that any layer may use. This file must import nothing, because the wrapper in `wrapper/` loads it."""
