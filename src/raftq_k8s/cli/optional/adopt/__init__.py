"""`raftq adopt`: turns the program of an existing Deployment into a singleton under `raftq run --election`."""
