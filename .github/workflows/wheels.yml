name: Wheels

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

env:
  PIP_NO_INPUT: 1

jobs:
  version:
    name: The tag matches the version
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v5
      - if: github.ref_type == 'tag'
        run: |
          version=$(sed -n 's/^version = "\(.*\)"$/\1/p' pyproject.toml)
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::The tag is $GITHUB_REF_NAME, but pyproject.toml has version $version."
            exit 1
          fi

  tests:
    needs: version
    uses: ./.github/workflows/ci.yml

  x86-64:
    needs: version
    runs-on: ubuntu-latest
    container:
      image: python:${{ matrix.python }}-bookworm
      options: --privileged # the wheel is tested in a chroot with its own mounts
    strategy:
      matrix:
        python: ["3.10", "3.11", "3.12", "3.13", "3.14", "3.15"]
    steps:
      - uses: actions/checkout@v5
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: make dist-manylinux
      - uses: actions/upload-artifact@v6
        with:
          name: dist-x86-64-${{ matrix.python }}
          path: build/manylinux/dist/peercore-*
          if-no-files-found: error

  arm:
    needs: version
    runs-on: ubuntu-24.04-arm
    container: python:${{ matrix.python }}-bookworm
    strategy:
      matrix:
        python: ["3.10", "3.11", "3.12", "3.13", "3.14", "3.15"]
    steps:
      - uses: actions/checkout@v5
      - run: make dist
      # One of the jobs gives the source distribution, which is the same in all of them.
      - if: matrix.python != '3.11'
        run: rm build/dist/*.tar.gz
      - uses: actions/upload-artifact@v6
        with:
          name: dist-arm-${{ matrix.python }}
          path: build/dist/peercore-*
          if-no-files-found: error

  publish:
    needs: [tests, x86-64, arm]
    if: startsWith(github.ref, 'refs/tags/v')
    runs-on: ubuntu-latest
    environment: pypi
    permissions:
      id-token: write # PyPI knows this workflow as the project's publisher: there is no token to keep
    steps:
      - uses: actions/download-artifact@v7
        with:
          pattern: dist-*
          path: dist
          merge-multiple: true
      - uses: pypa/gh-action-pypi-publish@release/v1
