"""The surroundings of a process: its machine, its terminal and signals, and the hubs that it downloads from."""
