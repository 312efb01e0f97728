"""The program and the documented names of the latest release, and the stored data of all releases."""
