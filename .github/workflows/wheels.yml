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
      - uses: actions/checkout@v7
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
      image: python:3.15-bookworm
      options: --privileged # the wheel is tested in a chroot with its own mounts
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/toolchain
      - run: make dist-manylinux
      - uses: actions/upload-artifact@v7
        with:
          name: dist-x86-64
          path: build/manylinux/dist/peercore-*
          if-no-files-found: error

  arm:
    needs: version
    runs-on: ubuntu-24.04-arm
    container: python:3.15-bookworm
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/toolchain
      - run: make dist # also builds the source distribution
      - uses: actions/upload-artifact@v7
        with:
          name: dist-arm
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
      - uses: actions/download-artifact@v8
        with:
          pattern: dist-*
          path: dist
          merge-multiple: true
      - uses: pypa/gh-action-pypi-publish@release/v1
