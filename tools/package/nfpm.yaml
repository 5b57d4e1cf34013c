# build.sh sets the variables.
name: forestall
arch: ${GOARCH}
version: ${PACKAGE_VERSION}
version_schema: none
release: "1"
section: admin
maintainer: The Forestall Authors
license: Apache-2.0
description: |-
  Control plane that moves workloads before their hosts fail
  This package contains the server, the agent, the CLI and the manual.
contents:
  - {src: "${STAGE}/usr", dst: /usr, type: tree, expand: true}
  - {dst: /etc/forestall, type: dir, file_info: {mode: 0755}}
  - {src: tools/package/needrestart.conf, dst: /etc/needrestart/conf.d/forestall.conf, type: config, packager: deb, file_info: {mode: 0644}}
scripts:
  postinstall: tools/package/postinstall.sh
  preremove: tools/package/preremove.sh
  postremove: tools/package/postremove.sh
deb: {compression: gzip} # dpkg before Debian 12 cannot read zstd
rpm: {compression: zstd, buildhost: localhost}
overrides:
  deb: {depends: [passwd, procps]}
  rpm: {depends: [/usr/sbin/useradd]}
