# Proposes updates of the crates and of the workflows' actions.
version: 2
updates:
  - package-ecosystem: cargo
    directory: /
    schedule:
      interval: weekly
    groups:
      patches:
        update-types: [patch]
    # Most of our dependencies use the versions below these, so a newer one would be compiled a second time.
    # Raise a bound when they have moved on.
    ignore:
      - dependency-name: json-patch
        versions: [">= 5"]
      - dependency-name: parking_lot
        versions: [">= 0.13"]
      - dependency-name: zstd
        versions: [">= 0.14"]

  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
    groups:
      actions:
        patterns: ["*"]
