"""The commands and checks of the optional features."""
