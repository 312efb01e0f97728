"""The processes of `raftq run`. They use only the standard library, so that they also work in images without Python."""
