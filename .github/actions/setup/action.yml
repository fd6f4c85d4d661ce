name: setup
description: Installs the toolchains, the tools of `just check`, and the system packages of the compat checks.

runs:
  using: composite
  steps:
    - uses: ./.github/actions/toolchains
    - shell: bash
      run: |
        sudo apt-get update
        sudo apt-get install --yes debootstrap kcat krb5-admin-server krb5-kdc krb5-user libfaketime libsasl2-modules-gssapi-mit nftables valgrind
        .ci/install-tools
        echo "$PWD/target/tools/bin" >>"$GITHUB_PATH"
        # The compat checks of clusters create user namespaces.
        sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      env:
        DEBIAN_FRONTEND: noninteractive
