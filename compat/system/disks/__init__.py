"""Power cuts, full disks, damaged files, and nodes without file descriptors."""
