#!/bin/sh
# Installs Ottla from the tarball of a release, after verifying its checksum. Needs no root.
set -eu

version=@VERSION@
usage="Usage: sh install.sh [--prefix DIR] [--from DIR|URL]

  --prefix DIR     Install into DIR/bin and DIR/share (default: ~/.local)
  --from DIR|URL   Location of the tarball and SHA256SUMS (default: the directory of this script)"

fail() {
    echo "install.sh: $*" >&2
    exit 1
}

fetch() {
    case $from in
    http://* | https://*)
        command -v curl >/dev/null || fail "curl is required to download from $from"
        curl --fail --silent --show-error --location --connect-timeout 30 --speed-time 60 --output "$work/$1" "$from/$1"
        ;;
    *) cp "$from/$1" "$work/$1" ;;
    esac || fail "cannot read $from/$1; --from names the directory or URL of the release"
}

# The whole script is in functions, so that an incomplete download of it installs nothing.
main() {
    prefix=${HOME:+$HOME/.local}
    from=$(dirname "$0")
    while [ $# -gt 0 ]; do
        case $1 in
        --prefix=* | --from=*)
            option=$1 && shift
            set -- "${option%%=*}" "${option#*=}" "$@"
            continue
            ;;
        --prefix) prefix=${2:-} ;;
        --from) from=${2:-} ;;
        -h | --help) echo "$usage" && exit ;;
        *) fail "unknown option $1; see --help" ;;
        esac
        [ -n "${2:-}" ] || fail "$1 needs a value"
        shift 2
    done
    [ -n "$prefix" ] || fail "HOME is not set; choose a directory with --prefix"
    case $(uname -s) in
    Linux) system=linux checksum=sha256sum needs="glibc 2.26" ;;
    Darwin) system=macos checksum="shasum -a 256" needs="macOS 13" ;;
    *) fail "Ottla runs on Linux and macOS, but this system is $(uname -s)" ;;
    esac

    name=ottla-$version-$system-$(uname -m | sed s/arm64/aarch64/)
    # The temporary directory is below the prefix, because /tmp may forbid running programs, and because a rename
    # within a file system replaces the binary of a running broker safely.
    { mkdir -p "$prefix/bin" && work=$(mktemp -d "$prefix/bin/.ottla-XXXXXX"); } ||
        fail "cannot write to $prefix; choose another directory with --prefix"
    trap 'rm -rf "$work"' EXIT
    trap 'exit 1' HUP INT TERM

    fetch SHA256SUMS
    expected=$(awk -v file="$name.tar.gz" '$2 == file { print $1 }' "$work/SHA256SUMS")
    [ -n "$expected" ] || fail "$from/SHA256SUMS does not list $name.tar.gz, the tarball for this machine"
    fetch "$name.tar.gz"
    actual=$($checksum <"$work/$name.tar.gz")
    [ "${actual%% *}" = "$expected" ] || fail "the checksum of $name.tar.gz differs from SHA256SUMS; nothing was installed"

    tar -xzof "$work/$name.tar.gz" -C "$work"
    "$work/$name/bin/ottla" --version >/dev/null || fail "the binary does not run on this system; it needs $needs or newer"
    cp -R "$work/$name/share" "$prefix/"
    mv -f "$work/$name/bin/ottla" "$prefix/bin/ottla"

    echo "Installed Ottla $version as $prefix/bin/ottla"
    case :$PATH: in
    *:"$prefix/bin":*) ;;
    *) echo "Add $prefix/bin to PATH to run it as 'ottla'." ;;
    esac
}

main "$@"
