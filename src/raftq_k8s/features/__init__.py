"""The optional features. The core imports none of them, and `agent/features.py` lists them."""
