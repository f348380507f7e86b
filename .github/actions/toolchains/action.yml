name: toolchains
description: Installs the versions of Python, Node.js and Rust that the project requires.
runs:
  using: composite
  steps:
    - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
      with: {python-version: "3.15"}
    - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
      with: {node-version: "26"}
    - run: rustup update --no-self-update stable
      shell: bash
