"""Case files: a line with the configuration, then two lines for each step, with the request and the
answers of Apache Kafka.
"""

import json


def write_case(path, config, steps, answers):
    lines = [config, *(line for pair in zip(steps, answers, strict=True) for line in pair)]
    path.write_text("".join(json.dumps(line) + "\n" for line in lines))


def read_case(path):
    config, *lines = map(json.loads, path.read_text().splitlines())
    return config, lines[::2], lines[1::2]
