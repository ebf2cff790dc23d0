name: Wheels

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

env:
  PIP_NO_INPUT: 1

jobs:
  build:
    name: Python ${{ matrix.python }} on ${{ matrix.runner }}
    runs-on: ${{ matrix.runner }}
    container: python:${{ matrix.python }}-bookworm
    strategy:
      matrix:
        python: ["3.10", "3.11", "3.12", "3.13", "3.14"]
        runner: [ubuntu-latest, ubuntu-24.04-arm]
    steps:
      - uses: actions/checkout@v4
      - run: make dist
      # One of the jobs gives the source distribution, which is the same in all of them.
      - run: test "${{ matrix.python }} ${{ runner.arch }}" = "3.11 X64" || rm build/dist/*.tar.gz
      - uses: actions/upload-artifact@v4
        with:
          name: dist-${{ runner.arch }}-${{ matrix.python }}
          path: build/dist/peercore-*
          if-no-files-found: error

  publish:
    needs: build
    if: startsWith(github.ref, 'refs/tags/v')
    runs-on: ubuntu-latest
    environment: pypi
    permissions:
      id-token: write # PyPI knows this workflow as the project's publisher: there is no token to keep
    steps:
      - uses: actions/download-artifact@v4
        with:
          pattern: dist-*
          path: dist
          merge-multiple: true
      - uses: pypa/gh-action-pypi-publish@release/v1
