# Both Paramo images. Build from the repository root (docs/operate/kubernetes.md):
#
#   export DOCKER_BUILDKIT=1
#   docker build -f deploy/docker/Dockerfile -t paramo:0.12.0 .
#   docker build -f deploy/docker/Dockerfile -t paramo:0.12.0-cuda --target cuda \
#       --build-arg BASE=nvidia/cuda:13.5.0-devel-ubuntu24.04 .
#
# `--build-arg PARQUET=ON` adds the Parquet module and Apache Arrow to either.

# The programs and most libraries are those of the wheel. This image builds the
# wheel, and provides the C library, BusyBox, cuBLAS and NCCL.
ARG BASE=debian:13-slim
# An image with /bin/micromamba, which installs the wheel's toolchain.
ARG MICROMAMBA=mambaorg/micromamba:2
# `compiled`, or `prebuilt` to use build/rootfs (deploy/helm/README.md).
# Debian 12's Buildah ignores this default: pass `--build-arg ROOTFS=compiled`.
ARG ROOTFS=compiled

FROM ${MICROMAMBA} AS micromamba

FROM ${BASE} AS toolchain
COPY --from=micromamba /bin/micromamba /usr/local/bin/
RUN apt-get update && \
    DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
        binutils busybox ca-certificates git libjs-chart.js unzip
# Recent CUDA images lack NCCL, but have its package source.
RUN if command -v nvcc && ! /sbin/ldconfig -p | grep libnccl.so.2; then \
        apt-get install -y --no-install-recommends libnccl2; \
    fi
ARG PARQUET=OFF
COPY deploy/requirements.txt /tmp/
RUN if [ "$PARQUET" = ON ]; then \
        DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends python3-pip && \
        pip install --no-cache-dir --target /arrow $(grep ^pyarrow /tmp/requirements.txt); \
    fi

FROM toolchain AS compiled
WORKDIR /src
COPY . .
# Each compiler needs up to 1.5 GiB.
ARG JOBS=4
ARG PARQUET=OFF
# deploy/wheel builds a commit, and the build context has no history.
RUN git init -q && git add -A && \
    git -c user.name=image -c user.email=image@localhost commit -qm context
ARG TARGETARCH
# With the target /root/.cache, Debian 12's Buildah can empty the container.
RUN --mount=type=cache,id=paramo-$TARGETARCH,target=/cache \
    XDG_CACHE_HOME=/cache MAMBA_ROOT_PREFIX=/cache/mamba deploy/wheel --one-python -j "$JOBS"
RUN LD_LIBRARY_PATH=/arrow/pyarrow deploy/docker/wheel-rootfs /rootfs build/dist/*.whl \
    $(command -v nvcc >/dev/null && echo cuda nccl) $([ "$PARQUET" = ON ] && echo parquet)

FROM scratch AS prebuilt
COPY build/rootfs /rootfs

FROM ${ROOTFS} AS rootfs

FROM scratch AS runtime
COPY --from=rootfs /rootfs /
# A new Docker volume inherits the owner of its mount point.
RUN ["/usr/bin/sh", "-c", "chmod 1777 /tmp /var/tmp && chown paramo:paramo /var/lib/paramo"]
LABEL org.opencontainers.image.title=Paramo
ENV PATH=/usr/bin
USER 65532:65532
WORKDIR /tmp

# The container runtime adds the driver. The image has no ld.so.cache, so the
# path names the places that the loader does not search by itself.
FROM runtime AS cuda
RUN test -f /usr/bin/libparamo_cuda.so -a -f /usr/bin/libparamo_nccl.so || \
    { echo "the cuda target needs a BASE with the CUDA toolkit and NCCL" >&2; exit 1; }
ENV NVIDIA_DRIVER_CAPABILITIES=compute,utility \
    LD_LIBRARY_PATH=/usr/local/nvidia/lib64:/usr/lib64 \
    PARAMO_DEVICE=cuda
CMD ["paramo-worker", "--help"]

FROM runtime AS cpu
CMD ["paramo", "--help"]
