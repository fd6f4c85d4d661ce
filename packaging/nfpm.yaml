# The Debian package and the RPM. packaging/release sets the variables, and creates the directories `prefix` and `changes`.
name: ottla
version: ${VERSION}
arch: ${ARCHITECTURE}
maintainer: ${MAINTAINER}
license: Apache-2.0
section: net
priority: optional
description: |-
  message broker that is compatible with Apache Kafka
  Ottla is a broker and KRaft controller in one native binary, without a JVM.
  It speaks the Kafka protocol, reads Kafka's server.properties, and stores its
  data in the file formats of Apache Kafka. The same binary is a command line
  client for any Kafka cluster.

contents:
  - {src: prefix/bin/ottla, dst: /usr/bin/ottla}
  - {src: prefix/share/man/man1/*, dst: /usr/share/man/man1/}
  - {src: prefix/share/bash-completion/completions/ottla, dst: /usr/share/bash-completion/completions/}
  - {src: prefix/share/fish/vendor_completions.d/ottla.fish, dst: /usr/share/fish/vendor_completions.d/}
  - {src: changes/NEWS.gz, dst: /usr/share/doc/ottla/}
  - {dst: /usr/share/doc/ottla, type: dir}
  - {dst: /etc/ottla, type: dir}

  # The files of the repository have a fixed mode, because theirs depends on the umask of the clone.
  - {packager: deb, src: packaging/server.properties, dst: /etc/ottla/, type: config, file_info: &readable {mode: 0644}}
  - {packager: deb, src: packaging/ottla.service, dst: /lib/systemd/system/, file_info: *readable}
  - {packager: deb, src: packaging/debian/copyright, dst: /usr/share/doc/ottla/, file_info: *readable}
  - {packager: deb, src: packaging/debian/lintian-overrides, dst: /usr/share/lintian/overrides/ottla, file_info: *readable}
  - {packager: deb, src: changes/changelog.gz, dst: /usr/share/doc/ottla/}
  - {packager: deb, src: prefix/share/doc/ottla/THIRD-PARTY-LICENSES, dst: /usr/share/doc/ottla/}
  - {packager: deb, src: prefix/share/zsh/site-functions/_ottla, dst: /usr/share/zsh/vendor-completions/}

  # The configuration may contain passwords.
  - {packager: rpm, src: packaging/server.properties, dst: /etc/ottla/, type: config|noreplace, file_info: {group: ottla, mode: 0640}}
  - {packager: rpm, src: packaging/ottla.service, dst: /usr/lib/systemd/system/, file_info: *readable}
  - {packager: rpm, src: packaging/rpm/compatibility.conf, dst: /usr/lib/systemd/system/ottla.service.d/, file_info: *readable}
  - {packager: rpm, dst: /usr/lib/systemd/system/ottla.service.d, type: dir}
  - {packager: rpm, src: prefix/share/doc/ottla/*LICENSE*, dst: /usr/share/doc/ottla/}
  - {packager: rpm, src: prefix/share/zsh/site-functions/_ottla, dst: /usr/share/zsh/site-functions/}

rpm:
  # The default is the name of this machine.
  buildhost: localhost

overrides:
  deb:
    depends: ["libc6 (>= ${GLIBC})", init-system-helpers (>= 1.54~), passwd]
    scripts: {postinstall: packaging/debian/postinst, preremove: packaging/debian/prerm, postremove: packaging/debian/postrm}
  rpm:
    depends: ["glibc >= ${GLIBC}", /bin/sh, /usr/sbin/useradd]
    scripts: {preinstall: packaging/rpm/pre, postinstall: packaging/rpm/post, preremove: packaging/rpm/preun}
