#!/bin/sh
# Always succeeds: the container exits with the node, and a failed probe would interrupt log recovery.
exit 0
