"""Appends the name of each module that the main thread imports to the file in the variable RECORDED_IMPORTS.

Python imports this file at its start if its folder is in PYTHONPATH. Child processes append to the same file.
"""

import os
import sys
import threading


class Recorder:
    def __init__(self, file: str) -> None:
        self._file = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_APPEND)

    def find_spec(self, name: str, *_: object) -> None:
        if threading.current_thread() is threading.main_thread():
            os.write(self._file, f"{name}\n".encode())


sys.meta_path.insert(0, Recorder(os.environ["RECORDED_IMPORTS"]))
