# A tag such as v0.1.0 becomes a release: wheels, the source distribution, a tarball for npm, an image, and a page with them.
# Started by hand, it builds and tries everything and publishes nothing.
#
# PyPI has to know this workflow as a trusted publisher, with the environment `pypi`.
name: release
on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/test.yml
    with: {all: true}

  packages:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false}
      - uses: ./.github/actions/toolchains
      - name: Compare the tag with the version
        if: github.ref_type == 'tag'
        run: grep --fixed-strings --line-regexp "version = \"${GITHUB_REF_NAME#v}\"" pyproject.toml
      - name: Name the repository
        run: |
          address="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
          sed --in-place --regexp-extended \
            --expression "s#\]\(([^):]+\.png)\)#]($address/raw/$GITHUB_REF_NAME/\1)#g" \
            --expression "s#\]\(([^):]+)\)#]($address/blob/$GITHUB_REF_NAME/\1)#g" README.md
          printf '\n[project.urls]\nRepository = "%s"\n' "$address" >> pyproject.toml
      - run: make wheel
      - uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: package-${{ runner.arch }}
          path: dist/*-abi3-*.whl
          if-no-files-found: error
      - uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        if: runner.arch == 'X64'
        with:
          name: package-any
          path: |
            dist/*.tar.gz
            dist/*-none-any.whl
          if-no-files-found: error
      - run: npm pack ./src/riverbus/js
        if: runner.arch == 'X64'
      - uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        if: runner.arch == 'X64'
        with:
          name: javascript
          path: riverbus-*.tgz
          if-no-files-found: error

  packages-macos:
    needs: packages
    strategy:
      matrix:
        runner: [macos-15, macos-15-intel]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    env:
      MACOSX_DEPLOYMENT_TARGET: "11.0"
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false}
      - uses: ./.github/actions/toolchains
      - run: .ci/prepare-macos
        env:
          GH_TOKEN: ${{ github.token }}
      - uses: actions/download-artifact@9000827ccba6bdab643e8b6fd33ac0654aef8333 # v8.0.2
        with:
          name: package-any
          path: source
      - name: Build the wheel from the source distribution
        run: |
          "$PYTHON" -m venv bus
          bus/bin/pip install --requirement requirements.lock
          tar -xf source/*.tar.gz -C source --strip-components 1
          cd source
          ../bus/bin/maturin build --release --locked --out ../dist
      - name: Run a node from it
        run: |
          bus/bin/pip install dist/*.whl
          TMPDIR=/tmp bus/bin/python -m pytest -m 'not variation' tests/system  # a short path, for sockets
      - uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: package-macos-${{ runner.arch }}
          path: dist/*.whl
          if-no-files-found: error

  image:
    needs: packages
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false}
      - uses: actions/download-artifact@9000827ccba6bdab643e8b6fd33ac0654aef8333 # v8.0.2
        with:
          name: package-${{ runner.arch }}
          path: dist
      - run: docker build --tag riverbus --build-arg WHEEL=dist .
      - name: Publish and read a message with the cluster of compose.yaml
        env:
          COMPOSE_FILE: deploy/compose.yaml
          RIVERBUS_PASSWORD: secret of a minute
        run: |
          docker compose up --detach
          url="redis://:secret%20of%20a%20minute@node-1:6380,node-2:6380,node-3:6380"
          timeout 60 sh -c "until docker compose exec -T node-1 riverbus pub chat hello --url '$url'; do :; done"
          test "$(docker compose exec -T node-3 riverbus log chat --url "$url" | tail -1)" = hello
          docker compose down --volumes
      - name: Save it
        run: |
          docker tag riverbus "riverbus:${RUNNER_ARCH,,}"
          docker save --output "${RUNNER_ARCH,,}.tar" "riverbus:${RUNNER_ARCH,,}"
      - uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: image-${{ runner.arch }}
          path: "*.tar"
          if-no-files-found: error

  # The only job that may write anywhere. It waits for all others.
  publish:
    if: github.ref_type == 'tag'
    needs: [test, packages, packages-macos, image]
    runs-on: ubuntu-24.04
    environment: pypi
    permissions:
      contents: write
      packages: write
      id-token: write
    steps:
      - uses: actions/download-artifact@9000827ccba6bdab643e8b6fd33ac0654aef8333 # v8.0.2
        with:
          pattern: package-*
          path: dist
          merge-multiple: true
      - uses: actions/download-artifact@9000827ccba6bdab643e8b6fd33ac0654aef8333 # v8.0.2
        with:
          pattern: image-*
          path: images
          merge-multiple: true
      - uses: actions/download-artifact@9000827ccba6bdab643e8b6fd33ac0654aef8333 # v8.0.2
        with:
          name: javascript
          path: javascript  # all of dist/ goes to PyPI
      - name: Push both images, and make one of them
        env:
          TOKEN: ${{ github.token }}
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}"
          echo "$TOKEN" | docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
          for arch in x64 arm64; do
            docker load --input "images/$arch.tar"
            docker tag "riverbus:$arch" "$image-$arch"
            docker push "$image-$arch"
          done
          docker buildx imagetools create --tag "$image" "$image-x64" "$image-arm64"
      - uses: pypa/gh-action-pypi-publish@7245906fb61fa33a13554f9d5fb856fe61758086 # v1.14.3
      - name: Make the page
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: gh release create "$GITHUB_REF_NAME" dist/* javascript/* --verify-tag --generate-notes
