"""The real text: at least 200 MB of source code that every machine with the suite has, in five
shares of whole lines.

It comes from the source jars of Apache Kafka and what Kafka depends on (by Maven, with the same
poms as the jars), from Go's and from Python's standard library. The list is sorted and files of the
same content are taken once, so one machine always makes the same text. Each share is written once
to compat/target/realtext/, beside its sha256.
"""

import hashlib
import io
import itertools
import json
import subprocess
import sysconfig
import zipfile
from pathlib import Path

from compat.lib.build import copy_dependencies, locked
from compat.lib.paths import COMPARISONS, LIB, TARGET

SHARES = 5
SHARE_BYTES = 40_500_000
# Below the smallest default limit for a record (1 MB).
LINE_BYTES_MAX = 500_000
SUFFIXES = (
    ".java",
    ".scala",
    ".go",
    ".py",
    ".s",
    ".c",
    ".h",
    ".md",
    ".txt",
    ".json",
    ".xml",
    ".properties",
    ".html",
    ".js",
    ".css",
)
CORPUS = TARGET / "realtext"
FILES_PER_TURN = 100


def shares():
    """Returns a dict for each share, with its "path", "bytes", "sha256" and "lines". Writes the
    shares if they do not exist yet.

    "filled_sha256" and "filled_lines" are of the share without its empty lines, which kcat does not
    send.
    """
    with locked("corpus"):
        return _shares()


def _shares():
    index = CORPUS / "index.json"
    if index.exists():
        return [{**share, "path": Path(share["path"])} for share in json.loads(index.read_text())]

    CORPUS.mkdir(parents=True, exist_ok=True)
    texts = unique_texts(all_files())
    written = [write_share(CORPUS / f"share-{number}.txt", texts) for number in range(SHARES)]
    index.write_text(json.dumps(written, default=str, indent=1))
    return written


def write_share(path, texts):
    """Writes the next texts of the iterator until the share is full, and returns its dict."""
    digest, filled_digest = hashlib.sha256(), hashlib.sha256()
    size = lines = filled_lines = 0
    with open(path, "wb") as out:
        while size < SHARE_BYTES:
            text = next(texts, None)
            if text is None:
                raise AssertionError(
                    f"only {size} of {SHARE_BYTES} bytes are left for {path.name}: the machine has"
                    " too few of the sources named in corpus.py"
                )

            out.write(text)
            digest.update(text)
            size += len(text)
            lines += text.count(b"\n")

            non_empty_lines = [line for line in io.BytesIO(text) if line != b"\n"]
            filled_digest.update(b"".join(non_empty_lines))
            filled_lines += len(non_empty_lines)
    return {
        "path": path,
        "bytes": size,
        "sha256": digest.hexdigest(),
        "lines": lines,
        "filled_sha256": filled_digest.hexdigest(),
        "filled_lines": filled_lines,
    }


def unique_texts(files):
    """Yields the text of each suitable file, without duplicates."""
    seen = set()
    for raw in files:
        text = as_lines(raw)
        if text is None:
            continue

        digest = hashlib.sha256(text).digest()
        if digest not in seen:
            seen.add(digest)
            yield text


def as_lines(raw):
    """Returns the text with a newline at its end, or None for binary content or too long lines.
    Carriage returns are removed, because console producers end a line at CR, LF and CR LF.
    """
    try:
        raw.decode("utf-8")
    except UnicodeDecodeError:
        return None
    text = raw.replace(b"\r\n", b"\n").replace(b"\r", b"")
    if b"\0" in text or any(len(line) > LINE_BYTES_MAX for line in text.split(b"\n")):
        return None
    return text if text.endswith(b"\n") else text + b"\n"


def all_files():
    """Yields the content of each file. Takes files from the libraries in turn, so that each part of
    the text contains some of each.
    """
    sources = [
        jar_files(),
        folder_files(go_root() / "src"),
        folder_files(Path(sysconfig.get_path("stdlib"))),
    ]
    while sources:
        for source in list(sources):
            files = list(itertools.islice(source, FILES_PER_TURN))
            yield from files
            if len(files) < FILES_PER_TURN:
                sources.remove(source)


def jar_files():
    for jar in sorted(source_jars().glob("*.jar")):
        with zipfile.ZipFile(jar) as archive:
            for name in sorted(archive.namelist()):
                if name.endswith(SUFFIXES):
                    yield archive.read(name)


def source_jars():
    folder = TARGET / "source-jars"
    if not folder.exists():
        part = TARGET / "source-jars.part"
        # Source jars are optional, and those of a new release may be missing.
        for pom in (LIB / "kafka-home.pom.xml", COMPARISONS / "tools" / "kafka-4.3.pom.xml"):
            copy_dependencies(
                pom, part, "-Dclassifier=sources", "-Dmdep.failOnMissingClassifierArtifact=false"
            )
        part.rename(folder)
    return folder


def folder_files(folder):
    for path in sorted(folder.rglob("*")):
        if (
            path.name.endswith(SUFFIXES)
            and "site-packages" not in path.parts
            and path.is_file()
            and not path.is_symlink()
        ):
            yield path.read_bytes()


def go_root():
    done = subprocess.run(["go", "env", "GOROOT"], check=True, capture_output=True, text=True)
    return Path(done.stdout.strip())
