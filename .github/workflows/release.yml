# A tag vX.Y.Z pushes both images and the chart to the repository's registry, and
# drafts a release with the wheel.
# Checked with actionlint. This workflow has not run on a hosted service.
name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  test:
    uses: ./.github/workflows/ci.yml

  wheel:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - name: Make room for two releases of PyTorch
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - name: Compare the tag with the version
        run: grep -F "\"paramo ${GITHUB_REF_NAME#v}\"" common/base/build.h
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: deploy/wheel
      - name: Allow the user namespace of deploy/dev/check_wheel
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: deploy/dev/check_wheel
      - uses: actions/upload-artifact@v4
        with:
          name: wheel
          path: build/dist/*.whl
          if-no-files-found: error

  publish:
    needs: [test, wheel]
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
      REGISTRY: ${{ vars.REGISTRY }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: wheel
          path: build/dist
      - name: Make room for the CUDA toolkit's image
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - name: Build the images and the chart
        run: |
          : "${REGISTRY:?set this repository variable to the host of GitHub Container Registry}"
          export IMAGE="$REGISTRY/${GITHUB_REPOSITORY,,}" VERSION="${GITHUB_REF_NAME#v}"
          printf 'IMAGE=%s\nVERSION=%s\n' "$IMAGE" "$VERSION" >>"$GITHUB_ENV"
          docker build -f deploy/docker/Dockerfile -t "$IMAGE:$VERSION" .
          docker run --rm "$IMAGE:$VERSION" paramo --version
          docker build -f deploy/docker/Dockerfile -t "$IMAGE:$VERSION-cuda" --target cuda \
            --build-arg BASE=nvidia/cuda:13.0.1-devel-ubuntu24.04 .
          docker run --rm "$IMAGE:$VERSION-cuda" paramo-worker --version
          yq -i '.image.repository = strenv(IMAGE)' deploy/helm/paramo/values.yaml
          helm package deploy/helm/paramo -d build/dist
      - name: Push them
        run: |
          docker login "$REGISTRY" -u "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm registry login "$REGISTRY" -u "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker push "$IMAGE:$VERSION"
          docker push "$IMAGE:$VERSION-cuda"
          helm push build/dist/*.tgz "oci://$IMAGE/charts"
      - name: Draft the release
        run: |
          awk -v version="$VERSION" '/^## / { on = $2 == version; next } on' CHANGELOG.md |
            gh release create "$GITHUB_REF_NAME" --draft --notes-file - build/dist/*
