"""Publishes the state of the wrapper's trial: to the kubelet, to the next instance of the container, and to the log."""

import sys
from typing import Self

from raftq_k8s.wrapper.readiness_server import ReadinessServer
from raftq_k8s.wrapper.trial import TrialState
from raftq_k8s.wrapper.trial_file import TrialFile


class PodReadiness:
    def __init__(self, trial: TrialState, server: ReadinessServer, file: TrialFile | None) -> None:
        self.trial = trial
        self._server = server
        self._file = file
        self._has_warned = False

    @classmethod
    def start(cls, port: int, trial_ms: float, patience_ms: float, container: str | None) -> Self:
        """Load what an earlier instance of `container` has stored, and serve the probe. May raise `OSError`."""
        file = TrialFile(container) if container else None
        trial = TrialState(trial_ms, None if file is None else file.read(), patience_ms)
        return cls(trial, ReadinessServer(port, trial.readiness), file)

    def publish(self) -> None:
        """Store and serve the current state. Call this after each change of `trial`."""
        try:
            if self._file is not None:
                self._file.write(self.trial.to_store())
        except OSError as error:
            if not self._has_warned:
                _log(
                    f"cannot store the outcome of trials in /dev/shm ({error.strerror}). After a restart of this "
                    "container, the pod stays unready until an agent responds"
                )
            self._has_warned = True
        if (readiness := self.trial.readiness) != self._server.readiness:
            self._server.readiness = readiness
            _log(readiness.reason)


def _log(message: str) -> None:
    print(f"raftq run: {message}", file=sys.stderr, flush=True)
