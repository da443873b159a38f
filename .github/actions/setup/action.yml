name: Set up
description: Installs what .ci/tools needs in a golang container, after the checkout.

runs:
  using: composite
  steps:
    - run: chown -R root:root . # git refuses a checkout of another user
      shell: bash
    - uses: actions/setup-node@v4 # Debian's is too old for the TypeScript client
      with:
        node-version: 22
    - uses: mamba-org/setup-micromamba@v2
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
        init-shell: none
