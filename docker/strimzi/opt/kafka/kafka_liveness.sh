#!/bin/sh
# The container ends with the node, and a restart during log recovery would repeat it.
exit 0
