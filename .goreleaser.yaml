# The programs and archives of make release, which sets the variables. GoReleaser publishes nothing.
version: 2
project_name: millrace
dist: bin/goreleaser
env: [CGO_ENABLED=0]
snapshot:
  version_template: "{{ .Env.VERSION }}"

builds:
  - &program
    id: millrace
    main: ./cmd/millrace
    binary: millrace
    targets: [linux_amd64, linux_arm64, darwin_amd64, darwin_arm64, windows_amd64]
    flags: [-trimpath]
    gcflags: [all=-dwarf=false] # as in the Makefile, so that the packages are not compiled again
    ldflags: ["-s -w {{ .Env.LDFLAGS }}"]
    mod_timestamp: "{{ .Env.SOURCE_DATE_EPOCH }}"
  - <<: *program
    id: millrace-gateway
    dir: gateway
    main: ./cmd/millrace-gateway
    binary: millrace-gateway
    targets: [linux_amd64, linux_arm64, darwin_amd64, darwin_arm64]

archives:
  - formats: [tar.gz]
    format_overrides:
      - {goos: windows, formats: [zip]}
    allow_different_binary_count: true
    builds_info: {owner: root, group: root, mode: 0755}
    files:
      - src: LICENSE
        info: &text {owner: root, group: root, mode: 0644, mtime: "{{ .Env.SOURCE_DATE }}"}
      - {src: README.md, info: *text}
      - {src: CHANGELOG.md, info: *text}

# deploy/release/build.sh writes one file that also covers the packages and images.
checksum:
  disable: true
