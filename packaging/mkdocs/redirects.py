"""A MkDocs hook that redirects the earlier addresses of pages that have moved."""

# .ci/lint runs mypy without MkDocs.
# mypy: disable-error-code="import-not-found"

import json
import posixpath
from pathlib import Path
from typing import Any

import links
from mkdocs.exceptions import PluginError

DOCS = Path(__file__).resolve().parents[2] / "docs"
# The earlier and the present path of each page below docs/. A section that went to another page than the rest
# has an entry of its own.
MOVED = {
    "guides/container.md": "guides/ci.md",
    "guides/dashboard.md": "guides/monitoring.md",
    "guides/delete.md": "guides/install.md",
    "guides/gateway.md": "guides/ingress.md",
    "guides/github-actions.md": "guides/ci.md",
    "guides/gitlab.md": "guides/ci.md",
    "guides/lost-machine.md": "guides/backup.md",
    "guides/users.md": "guides/security.md",
    "install.md": "guides/install.md",
    "install.md#build-packages": "reference/installation.md#build-packages",
    "profiling.md": "internals/profiling.md",
    "reference/add-ons.md": "reference/devices.md",
    "reference/admission-policies.md": "reference/extensions.md",
    "reference/aggregation.md": "reference/extensions.md",
    "reference/autoscaling.md": "reference/workloads.md",
    "reference/clocks.md": "reference/node-pressure.md",
    "reference/conformance.md": "reference/features.md",
    "reference/containers.md": "reference/requirements.md",
    "reference/csi.md": "reference/storage.md",
    "reference/custom-resources.md": "reference/extensions.md",
    "reference/envtest.md": "guides/envtest.md",
    "reference/images.md": "reference/registries.md",
    "reference/jobs.md": "reference/workloads.md",
    "reference/kind.md": "guides/kind.md",
    "reference/kinds.md": "reference/extensions.md",
    "reference/large-clusters.md": "reference/servers.md",
    "reference/memory.md": "reference/node-pressure.md",
    "reference/nested.md": "reference/devices.md",
    "reference/programs.md": "reference/features.md",
    "reference/quota.md": "reference/workloads.md",
    "reference/remote-administration.md": "reference/servers.md",
    "reference/scheduling.md": "reference/workloads.md",
    "reference/statefulsets-daemonsets.md": "reference/workloads.md",
    "reference/testing.md": "reference/features.md",
    "reference/upgrade.md": "reference/versions.md",
    "reference/vagrant.md": "guides/vagrant.md",
    "reference/volume-snapshots.md": "reference/volume-copies.md",
    "reference/webhooks.md": "reference/extensions.md",
    "requirements.md": "reference/requirements.md",
    "vagrant.md": "guides/vagrant.md",
}
PAGE = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<title>Redirecting</title>
<link rel="canonical" href="{url}">
<script>location.replace({sections}[location.hash] ?? "{url}" + location.hash)</script>
<noscript><meta http-equiv="refresh" content="0; url={url}"></noscript>
<a href="{url}">Go to the page's present address.</a>
</html>
"""


def on_post_build(config: Any) -> None:
    # The new URL for each anchor of each page. The empty anchor stands for the page itself.
    pages: dict[str, dict[str, str]] = {}
    for old, new in MOVED.items():
        new_page, _, new_anchor = new.partition("#")
        if reason := links.missing(DOCS / new_page, new_anchor):
            raise PluginError(f"the redirect from {old} to {new}: {reason}")
        old_page, mark, old_anchor = old.partition("#")
        url = posixpath.relpath(new.replace(".md", ".html"), posixpath.dirname(old_page) or ".")
        pages.setdefault(old_page, {})[mark + old_anchor] = url
    for old_page, urls in pages.items():
        if (DOCS / old_page).exists():
            raise PluginError(f"the redirect from {old_page} would replace a page")
        url = urls.pop("")
        path = Path(config.site_dir, old_page).with_suffix(".html")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(PAGE.format(url=url, sections=json.dumps(urls)), encoding="utf-8")
