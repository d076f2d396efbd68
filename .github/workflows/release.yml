# A pushed tag publishes. A run by hand is a rehearsal, which only leaves its files as artifacts.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

concurrency: release-${{ github.ref }}

env:
  SOURCE_URL: ${{ github.server_url }}/${{ github.repository }}

jobs:
  docs:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - name: Check that the tag is the version, and no pre-release
        if: github.event_name == 'push'
        run: |
          grep --extended-regexp --line-regexp 'v[0-9]+\.[0-9]+\.[0-9]+' <<< "$GITHUB_REF_NAME"
          grep --fixed-strings --line-regexp "version = \"${GITHUB_REF_NAME#v}\"" pyproject.toml
      - name: Take this version's section of the changelog
        run: |
          version=$(sed -n 's/^version = "\(.*\)"/\1/p' pyproject.toml)
          awk -v version="$version" '/^## / { keep = ($2 == version); next } keep' CHANGELOG.md > notes.md
          test -s notes.md
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: notes
          path: notes.md
          overwrite: true
      - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
      - run: make docs
      - uses: actions/upload-pages-artifact@fc324d3547104276b827a68afc52ff2a11cc49c9 # v5.0.0
        with:
          path: build/site
          retention-days: 30 # as long as a failed job can be run again

  build:
    needs: docs
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    container:
      image: buildpack-deps:bookworm
      options: --privileged --init # mmdebstrap and Buildah mount file systems
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - uses: ./.github/actions/setup
      - run: .ci/packages tests images
      - run: make test
      - run: make release
      - name: Try the images, and skip none
        run: |
          make test TESTS="--tier=extended tests/release/test_image.py -k default_command --junit-xml=build/images.xml"
          grep --quiet ' skipped="0"' build/images.xml
      - name: Keep only one copy of the files that are for any architecture
        if: runner.arch != 'X64'
        run: find dist -type f ! -name '*arm64*' -delete
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: build-${{ runner.arch }}
          path: dist

  registry:
    needs: build
    runs-on: ubuntu-24.04 # it has skopeo and helm
    timeout-minutes: 30
    permissions:
      contents: read
      packages: write
      id-token: write
      attestations: write
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          pattern: build-*
          path: dist
          merge-multiple: true
      - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
      - name: Publish the images and the chart
        env:
          TOKEN: ${{ github.token }}
          IS_REHEARSAL: ${{ github.event_name != 'push' || '' }}
        run: |
          skopeo login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
          python3 tools/publish.py ${IS_REHEARSAL:+--dry-run} dist "ghcr.io/$GITHUB_REPOSITORY_OWNER"
          cat dist/SHA256SUMS dist/IMAGES > subjects.txt
          rm dist/IMAGES
      # A private repository has attestations only on GitHub Enterprise Cloud.
      - id: attest
        if: github.event_name == 'push' && !github.event.repository.private
        uses: actions/attest@1e69f48acb82d1966a394da916b4c1698aa569d6 # v4.2.2
        with:
          subject-checksums: subjects.txt
      - if: steps.attest.outcome == 'success'
        env:
          BUNDLE: ${{ steps.attest.outputs.bundle-path }}
        run: cp "$BUNDLE" dist/provenance.sigstore.json
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: release
          path: dist

  # It has no checkout, so no code of the repository runs with the right to upload.
  pypi:
    if: github.event_name == 'push' && vars.PUBLISH_PYPI == 'true'
    needs: registry
    strategy:
      max-parallel: 1 # kvorum-testing needs the client
      matrix:
        project: [kvorum-client, kvorum-testing, kvorum]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: pypi-${{ matrix.project }} # PyPI allows one pending publisher per environment
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: build-X64
          path: dist
      - uses: astral-sh/setup-uv@20cfd1bf945f4377ade1205e4dbc17946fc9a30d # v10.0.1
        with:
          enable-cache: false
      - name: Upload; PyPI ignores a file that it has already
        env:
          PROJECT: ${{ matrix.project }}
        run: |
          stem="${PROJECT//-/_}-${GITHUB_REF_NAME#v}"
          find dist -type f ! -name "$stem.tar.gz" ! -name "$stem-py3-none-any.whl" -delete
          uv publish --trusted-publishing=always dist/*

  release:
    if: github.event_name == 'push'
    needs: registry
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: release
          path: dist
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: notes
      - name: Create the release, or add the files to one that exists
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          if gh release view "$GITHUB_REF_NAME" > /dev/null; then
            gh release upload "$GITHUB_REF_NAME" --clobber dist/*
            gh release edit "$GITHUB_REF_NAME" --draft=false
          else
            gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file notes.md dist/*
          fi

  pages:
    needs: release
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    permissions:
      pages: write
      id-token: write
    steps:
      - id: deploy
        uses: actions/deploy-pages@cd2ce8fcbc39b97be8ca5fce6e763baed58fa128 # v5.0.0
