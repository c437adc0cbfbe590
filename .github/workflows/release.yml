# A tag vX.Y.Z pushes both images and the chart to the repository's registry, and
# drafts a release with the wheels and the Debian packages. ci.yml builds them.
# Checked with actionlint. This workflow has not run on a hosted service.
name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  version:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v7
      - name: Compare the tag with the version
        run: grep -F "\"paramo ${GITHUB_REF_NAME#v}\"" common/base/build.h

  build:
    needs: version
    uses: ./.github/workflows/ci.yml

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
      REGISTRY: ${{ vars.REGISTRY }}
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with:
          pattern: package-*
          merge-multiple: true
          path: build/dist
      - uses: actions/download-artifact@v8
        with:
          pattern: image-*
          merge-multiple: true
          path: build/images
      - name: Package the chart
        run: |
          : "${REGISTRY:?set this repository variable to the host of GitHub Container Registry}"
          export IMAGE="$REGISTRY/${GITHUB_REPOSITORY,,}" VERSION="${GITHUB_REF_NAME#v}"
          printf 'IMAGE=%s\nVERSION=%s\n' "$IMAGE" "$VERSION" >>"$GITHUB_ENV"
          yq -i '.image.repository = strenv(IMAGE)' deploy/helm/paramo/values.yaml
          helm package deploy/helm/paramo -d build/dist
      - name: Push the images and the chart
        run: |
          docker login "$REGISTRY" -u "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm registry login "$REGISTRY" -u "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for tag in amd64 arm64 cuda; do
            docker load -i "build/images/$tag.tar"
            docker tag "paramo:$tag" "$IMAGE:$VERSION-$tag"
            docker push "$IMAGE:$VERSION-$tag"
          done
          docker buildx imagetools create -t "$IMAGE:$VERSION" "$IMAGE:$VERSION"-{amd64,arm64}
          helm push build/dist/*.tgz "oci://$IMAGE/charts"
      - name: Draft the release
        run: |
          awk -v version="$VERSION" '/^## / { on = $2 == version; next } on' CHANGELOG.md |
            gh release create "$GITHUB_REF_NAME" --draft --notes-file - build/dist/*
