# Builds and tests the packages of a tag such as v0.1.0, and attaches them to a draft of a release.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  package:
    runs-on: ubuntu-24.04
    # The programs run on systems with a C library at least as new as this one. The tests of the
    # packages need mounts and namespaces.
    container:
      image: rust:bookworm
      options: --privileged
    env:
      CI: "true"
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Compare the tag with the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: make package-test
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/dist

  draft:
    needs: package
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: packages
      - name: Create the draft
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
        run: |
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag \
            --notes 'CHANGELOG.md lists the changes.' raftgrid* SHA256SUMS
