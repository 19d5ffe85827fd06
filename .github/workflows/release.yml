# Checked with actionlint. It has not yet run on GitHub.
name: release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  # This job runs the code of dependencies, so it has no permission to publish.
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # tests read earlier releases from the history
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: make dist
      - name: Require that the tag names the version in pyproject.toml
        run: ls "dist/qkms-${GITHUB_REF_NAME#v}-py3-none-any.whl"
      - run: make test
      - uses: actions/upload-artifact@v7
        with:
          name: dist
          path: dist

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
      # These three are for the attestations.
      id-token: write
      attestations: write
      artifact-metadata: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: dist
      - run: sha256sum --check SHA256SUMS
      # A published release may be immutable. This check comes first, so that its image is not replaced either.
      - name: Create a draft of the tag's release, unless there is one
        run: |
          if ! is_draft=$(gh release view "$GITHUB_REF_NAME" --json isDraft --jq .isDraft); then
            gh release create "$GITHUB_REF_NAME" --draft --verify-tag \
              --notes "CHANGELOG.md lists the changes, and docs/start/install.md explains these files."
          elif [ "$is_draft" != true ]; then
            echo "::error::$GITHUB_REF_NAME is published already. Push a new version's tag, and let this workflow publish it."
            exit 1
          fi
      - name: Build the image from the release's files, and push it
        id: image
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}"
          docker build --file Containerfile --tag "$image" \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" .
          docker run --rm "$image" --version
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker push "$image"
          pushed=$(docker inspect --format '{{index .RepoDigests 0}}' "$image")
          printf 'name=%s\ndigest=%s\n' "${pushed%@*}" "${pushed#*@}" >>"$GITHUB_OUTPUT"
      - name: Attest the image
        uses: actions/attest@v4
        with:
          subject-name: ${{ steps.image.outputs.name }}
          subject-digest: ${{ steps.image.outputs.digest }}
          push-to-registry: true
      - name: Attest the files
        uses: actions/attest@v4
        with:
          subject-checksums: SHA256SUMS
      - name: Attach the files to the draft, and publish it
        run: |
          gh release upload "$GITHUB_REF_NAME" ./* --clobber
          gh release edit "$GITHUB_REF_NAME" --draft=false
