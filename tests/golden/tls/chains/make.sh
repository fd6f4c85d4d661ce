#!/bin/sh
# Creates the certificate chains of this folder with OpenSSL 3.0; version 3.2 no longer writes certificates of version 1.
# Each NAME.pem has a chain, and NAME.key or else leaf.key has its key. Verdicts.java then records which chains Java accepts.
set -e
cd "$(dirname "$0")"
rm -f ./*.pem ./*.key
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
key() { openssl genpkey -quiet -algorithm RSA -pkeyopt "rsa_keygen_bits:$2" -out "$1"; }
key leaf.key 2048
key "$work/ca.key" 2048

# certificate FILE KEY SUBJECT EXTENSIONS OPTION...: without extensions, the certificate has version 1.
certificate() {
  file=$1 own=$2 subject=$3 extensions=$4
  shift 4
  printf '%b\n' "$extensions" >"$work/extensions"
  openssl req -new -key "$own" -subj "$subject" |
    openssl x509 -req -days 36500 ${extensions:+-extfile "$work/extensions"} "$@" >"$file" 2>/dev/null
}
# root NAME EXTENSIONS [BITS]
root() {
  if [ "$3" ]; then key "$work/$1.key" "$3"; else cp "$work/ca.key" "$work/$1.key"; fi
  certificate "$work/$1.pem" "$work/$1.key" "/CN=$1" "$2" -key "$work/$1.key"
  cat "$work/$1.pem" >>roots.pem
  : >"$work/$1.chain"
}
# intermediate NAME ISSUER EXTENSIONS OPTION...
intermediate() {
  name=$1 issuer=$2 extensions=$3
  shift 3
  openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out "$work/$name.key"
  certificate "$work/$name.pem" "$work/$name.key" "/CN=$name" "$extensions" -CA "$work/$issuer.pem" -CAkey "$work/$issuer.key" "$@"
  cat "$work/$name.pem" "$work/$issuer.chain" >"$work/$name.chain"
}
# leaf NAME ISSUER EXTENSIONS OPTION...
leaf() {
  name=$1 issuer=$2 extensions=$3
  shift 3
  if [ -e "$name.key" ]; then own=$name.key; else own=leaf.key; fi
  certificate "$name.pem" "$own" /CN=localhost "$extensions" -CA "$work/$issuer.pem" -CAkey "$work/$issuer.key" "$@"
  cat "$work/$issuer.chain" >>"$name.pem"
}
# below NAME EXTENSIONS [EXTENSIONS OF THE LEAF]: a leaf below an intermediate certificate with these extensions.
below() { intermediate "$1" root "$2" && leaf "$1" "$1" "$3"; }

ca=basicConstraints=critical,CA:TRUE
root root $ca
root root-v1 ""
root root-1024 $ca 1024
root root-512 $ca 512
root root-not-ca basicConstraints=CA:FALSE
root root-constrained "$ca\nnameConstraints=critical,permitted;DNS:example.org"
for name in root-v1 root-1024 root-512 root-not-ca root-constrained; do leaf $name $name ""; done

leaf v1 root ""
leaf v3 root subjectAltName=DNS:localhost
leaf ca-flag root $ca
leaf any-purpose root extendedKeyUsage=anyExtendedKeyUsage
leaf client-purpose root extendedKeyUsage=clientAuth
leaf server-purpose root extendedKeyUsage=critical,serverAuth
leaf server-type root nsCertType=server
leaf no-signatures root keyUsage=keyCertSign
leaf critical-policies root certificatePolicies=critical,1.2.3.4
leaf critical-qualifiers root "certificatePolicies=critical,@policy\n[policy]\npolicyIdentifier=1.2.3.4\nCPS.1=http://example.org"
leaf critical-unknown root 1.2.3.4=critical,ASN1:NULL
leaf sha1 root "" -sha1
leaf md5 root "" -md5
leaf expired root "" -days 1
for bits in 512 1024; do key rsa-$bits.key $bits && leaf rsa-$bits root ""; done

below intermediate $ca
below intermediate-v1 ""
below intermediate-not-ca basicConstraints=CA:FALSE
below intermediate-key-usage "$ca\nkeyUsage=digitalSignature"
below intermediate-purpose "$ca\nextendedKeyUsage=emailProtection"
below intermediate-critical-unknown "$ca\n1.2.3.4=critical,ASN1:NULL"
below explicit-policy "$ca\npolicyConstraints=requireExplicitPolicy:0"
below name-permitted "$ca\nnameConstraints=critical,permitted;DNS:localhost"
below name-excluded "$ca\nnameConstraints=critical,excluded;DNS:localhost" subjectAltName=DNS:localhost
below common-name-not-permitted "$ca\nnameConstraints=critical,permitted;DNS:example.org"
intermediate expired-ca root $ca -days 1 && leaf intermediate-expired expired-ca ""
intermediate last root $ca,pathlen:0 && intermediate too-deep last $ca && leaf path-too-long too-deep ""

# Issuers that are not trusted: one with another name, and one with the name of the root and another key.
key "$work/stranger.key" 2048
for name in stranger root; do
  certificate "$work/stranger.pem" "$work/stranger.key" /CN=$name $ca -key "$work/stranger.key"
  cp "$work/stranger.pem" "$work/stranger.chain"
  leaf issuer-other-$name stranger ""
done
leaf issuer-other-root-sha1 stranger "" -sha1
# The key of the root, with its name in upper case.
cp "$work/ca.key" "$work/upper.key" && : >"$work/upper.chain"
certificate "$work/upper.pem" "$work/upper.key" /CN=ROOT $ca -key "$work/upper.key"
leaf issuer-upper-case upper ""

java Verdicts.java >verdicts.txt
