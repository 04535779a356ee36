# Hosted CI. Both jobs call .ci/run, so any other CI service needs only that one command on a Debian machine.

default:
  # Debian 13 has a Go that downloads the toolchain which compat/go asks for.
  image: rust:1.100-trixie
  cache:
    key:
      files: [Cargo.lock, rust-toolchain.toml]
    paths: [artifacts/cache/ccache, artifacts/cache/rocksdb-*, artifacts/cache/tools]
  artifacts:
    when: on_failure
    paths: [artifacts/compat, artifacts/long]
    expire_in: 1 week

variables:
  NOKV_CACHE: $CI_PROJECT_DIR/artifacts/cache

check:
  rules:
    - if: $CI_PIPELINE_SOURCE == "merge_request_event"
    - if: $CI_PIPELINE_SOURCE == "push" && $CI_COMMIT_BRANCH == $CI_DEFAULT_BRANCH
  timeout: 90m
  interruptible: true
  script: .ci/run

# Needs a pipeline schedule, and a privileged runner: the scenarios mount file systems and create network namespaces.
long:
  rules:
    - if: $CI_PIPELINE_SOURCE == "schedule"
  timeout: 8h
  variables:
    # The upgrade scenario builds the previous release from the history.
    GIT_DEPTH: "0"
  script: .ci/run --long
