# Stand-ins for the images that make kind would pull from registries. ../engine.sh provides the build contexts.
FROM scratch AS debian
COPY --from=base-root / /
ARG MIRROR
RUN echo "deb [trusted=yes] http://$MIRROR/debian ./" >/etc/apt/sources.list && \
    printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d && chmod +x /usr/sbin/policy-rc.d

FROM debian AS golang
COPY --from=goroot / /usr/local/go/
ARG MIRROR
ENV PATH=/usr/local/go/bin:$PATH GOPATH=/go GOPROXY=http://$MIRROR/go GOGC=400

FROM scratch AS pause
COPY --from=node-root /usr/bin/catatonit /pause
ENTRYPOINT ["/pause", "-P"]

FROM scratch AS coredns
COPY --from=kubernetes /coredns /
ENTRYPOINT ["/coredns"]

FROM debian AS kube-proxy
RUN apt-get update && apt-get install -y --no-install-recommends iptables
COPY --from=kubernetes /kube-proxy /usr/local/bin/

FROM debian AS control-plane
COPY --from=node-root /usr/bin/etcd /usr/bin/
COPY --from=kubernetes /kube-apiserver /kube-controller-manager /kube-scheduler /usr/bin/
COPY control-plane.sh /usr/local/bin/etcd
RUN ln -s etcd /usr/local/bin/kube-scheduler && ln -s etcd /usr/local/bin/kube-controller-manager

FROM scratch AS node
COPY --from=node-root / /
COPY --from=kubernetes /kubeadm /kubelet /kubectl /usr/bin/
COPY --from=archives / /kind/images/
COPY --from=kind --chmod=755 / /
# The engine may lack CAP_SYS_RESOURCE, so nothing may raise a limit or lower an OOM score.
RUN sed -i '/^Limit/d; /^OOMScore/d; s|/usr/local/bin|/usr/bin|' /etc/systemd/system/containerd.service && \
    sed -i '/base_runtime_spec/d; /restrict_oom_score_adj/s/false/true/' /etc/containerd/config.toml && \
    printf '[plugins."io.containerd.grpc.v1.cri".cni]\nbin_dir = "/opt/cni/bin"\n' >>/etc/containerd/config.toml && \
    sed -i 's/ARGS=/&--oom-score-adj=0 /' /etc/default/kubelet && \
    mkdir -p /etc/kubernetes/manifests && kubeadm version -o short >/kind/version && \
    rm /etc/systemd/system/*.wants/* && systemctl enable containerd kubelet undo-mount-hacks && \
    systemctl mask etcd systemd-sysctl systemd-binfmt proc-sys-fs-binfmt_misc.automount systemd-modules-load \
        modprobe@ systemd-logind getty.target timers.target sys-kernel-debug.mount sys-kernel-tracing.mount
COPY kubeadm.sh /usr/local/bin/kubeadm
COPY --from=cluster /cover-sysctls.sh /kind/
COPY boot.sh /kind/
ENV container=docker
STOPSIGNAL SIGRTMIN+3
ENTRYPOINT ["/kind/boot.sh"]
