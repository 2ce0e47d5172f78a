"""The parts of raft-ray that run on a Ray cluster."""
