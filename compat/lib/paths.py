"""Directories of the repository that several modules use."""

from pathlib import Path

LIB = Path(__file__).resolve().parent
COMPAT = LIB.parent
ROOT = COMPAT.parent
COMPARISONS = COMPAT / "comparisons"

# Everything that the checks install, build or write is below this directory.
TARGET = COMPAT / "target"
KAFKA_HOME = TARGET / "kafka-home"
