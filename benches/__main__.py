"""The command line of benches/run. Each module of benches/benchmarks is a benchmark with a function
`main`.
"""

import importlib
import pkgutil
import sys

from benches import benchmarks

NAMES = [module.name for module in pkgutil.iter_modules(benchmarks.__path__)]


def load(name):
    return importlib.import_module(f"{benchmarks.__name__}.{name}")


def usage():
    """Returns the help, with the first line of each benchmark's description."""
    rows = [f"  {name:15}{load(name).__doc__.splitlines()[0]}" for name in NAMES]
    return "\n".join(
        [
            "usage: benches/run NAME [OPTION...]",
            "",
            *rows,
            "",
            "`benches/run NAME --help` describes a benchmark and its options.",
            "Only `steady` waits until Apache Kafka has warmed up, so only its ratios are fair.",
        ]
    )


def main():
    name = sys.argv[1] if len(sys.argv) > 1 else None
    if name in ("-h", "--help"):
        print(usage())
        return 0
    if name not in NAMES:
        problem = f"unknown benchmark: {name}" if name else "no benchmark is named"
        print(f"{problem}\n\n{usage()}", file=sys.stderr)
        return 2

    # The benchmark parses the remaining arguments.
    del sys.argv[1]
    return load(name).main()


if __name__ == "__main__":
    sys.exit(main())
