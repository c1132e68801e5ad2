# deb and rpm, from the files in $STAGE. packaging/build.sh sets the variables.
name: pontoon
arch: ${ARCH}
version: ${VERSION}
release: ${RELEASE}
section: net
priority: optional
maintainer: ${MAINTAINER}
license: MIT OR Apache-2.0
description: |
  Container networks that span many hosts
  Pontoon connects the containers of Docker, podman, containerd and Nomad on
  different Linux hosts. Containers of a network reach each other by name and by
  address, on every host. Each host runs one daemon, pontoond. Pontoon needs no
  Consul, etcd, Swarm or Kubernetes.

contents:
  - { src: "${STAGE}/usr/bin", dst: /usr/bin, type: tree, expand: true }
  - { src: "${STAGE}/usr/lib", dst: /usr/lib, type: tree, expand: true }
  - { src: "${STAGE}/usr/libexec", dst: /usr/libexec, type: tree, expand: true }
  - { src: "${STAGE}/usr/share/bash-completion", dst: /usr/share/bash-completion, type: tree, expand: true }
  - { src: "${STAGE}/usr/share/fish", dst: /usr/share/fish, type: tree, expand: true }
  - { src: "${STAGE}/usr/share/man", dst: /usr/share/man, type: tree, expand: true }
  - { src: "${STAGE}/doc", dst: /usr/share/doc/pontoon, type: tree, expand: true }
  - { dst: /etc/pontoon, type: dir }
  - { src: packaging/pontoon.toml, dst: /etc/pontoon/pontoon.toml, type: config|noreplace }

  - src: ${STAGE}/usr/share/zsh/site-functions/_pontoon
    dst: /usr/share/zsh/vendor-completions/_pontoon
    expand: true
    packager: deb
  - { src: packaging/needrestart.conf, dst: /etc/needrestart/conf.d/pontoon.conf, type: config|noreplace, packager: deb }
  - { src: packaging/copyright, dst: /usr/share/doc/pontoon/copyright, packager: deb }
  - { src: "${STAGE}/changelog.Debian.gz", dst: /usr/share/doc/pontoon/changelog.Debian.gz, expand: true, packager: deb }

  - { src: "${STAGE}/usr/share/zsh", dst: /usr/share/zsh, type: tree, expand: true, packager: rpm }
  - { dst: /usr/share/licenses/pontoon, type: dir, packager: rpm }
  - { src: LICENSE-MIT, dst: /usr/share/licenses/pontoon/LICENSE-MIT, type: license, packager: rpm }
  - { src: LICENSE-APACHE, dst: /usr/share/licenses/pontoon/LICENSE-APACHE, type: license, packager: rpm }

overrides:
  deb:
    depends:
      - libc6 (>= ${GLIBC})
      - libgcc-s1
      - nftables
      - systemd | systemd-standalone-sysusers | systemd-sysusers
    suggests:
      - docker.io | docker-ce
    scripts:
      postinstall: packaging/deb/postinst
      preremove: packaging/deb/prerm
      postremove: packaging/deb/postrm
  rpm:
    depends:
      - glibc >= ${GLIBC}
      - libgcc
      - nftables
      - systemd
    scripts:
      postinstall: packaging/rpm/post
      preremove: packaging/rpm/preun
      postremove: packaging/rpm/postun

rpm:
  buildhost: localhost
