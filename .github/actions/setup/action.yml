name: Set up
description: Installs what .ci/tools needs in a golang container, after the checkout.

runs:
  using: composite
  steps:
    - run: chown -R root:root . # git refuses a checkout of another user
      shell: bash
    - uses: actions/setup-node@v7
      with:
        node-version: 26
    - uses: actions/setup-java@v6
      with:
        distribution: temurin
        java-version: 25
    - uses: mamba-org/setup-micromamba@v3
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
        init-shell: none
    - name: Install Python and Maven # the builds of setup-python are for Ubuntu, and conda-forge's Maven is too old
      run: |
        micromamba create -y -q -p /opt/python --override-channels -c conda-forge python=3.15
        curl -fsS --retry 3 https://repo.maven.apache.org/maven2/org/apache/maven/apache-maven/3.10.3/apache-maven-3.10.3-bin.tar.gz | tar -xz -C /opt
        ln -s /opt/python/bin/python3 /opt/apache-maven-3.10.3/bin/mvn /usr/local/bin
      shell: bash
