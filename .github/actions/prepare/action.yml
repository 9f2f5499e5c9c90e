name: prepare
description: Installs what the tests need in a Debian container with Rust, and restores compiled dependencies

inputs:
  cache:
    description: The name of the cache. Jobs that build the same things share one
    required: true

runs:
  using: composite
  steps:
    # The scripts fetch their tools and other PostgreSQL versions with it.
    - uses: mamba-org/setup-micromamba@v2
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
        init-shell: none
        generate-run-shell: false
        post-cleanup: none
    - shell: bash
      run: |
        git config --global --add safe.directory "$PWD"
        cargo clippy --version && cargo fmt --version || rustup component add clippy rustfmt
        scripts/install.sh test
    - id: rust
      shell: bash
      run: echo "version=$(rustc --version | cut -d' ' -f2)" >>"$GITHUB_OUTPUT"
    - uses: actions/cache@v4
      with:
        key: ${{ inputs.cache }}-${{ steps.rust.outputs.version }}-${{ hashFiles('Cargo.lock', 'Cargo.toml') }}
        path: |
          /usr/local/cargo/registry
          target/debug
          target/sim
