import tempfile
import unittest
from pathlib import Path

import check_site
import github_markdown
import go_api
import rank_search
import stage_pages


def convert(text: str) -> str:
    return github_markdown.convert(text, str.upper).strip()


class ConversionTest(unittest.TestCase):
    def test_adjacent_languages_become_tabs(self) -> None:
        self.assertEqual(
            convert("```python worker\na\n```\n\n```go\nb\n```\n"),
            '=== "Python"\n\n    ```python\n    a\n    ```\n\n=== "Go"\n\n    ```go\n    b\n    ```',
        )

    def test_other_blocks_stay_apart(self) -> None:
        for text in (
            "```go\na\n```\n\n```go\nb\n```\n\n```ts\nc\n```",
            "```go\na\n```\n\nThen:\n\n```ts\nb\n```",
            "## Go\n\na\n\n## Other\n\n```sh\n# Python\n```",
        ):
            self.assertEqual(convert(text), text)

    def test_sections_named_after_languages_become_tabs(self) -> None:
        self.assertEqual(
            convert("### Python\n\na\n\n### Go\n\nb\n\n### Next\n"),
            '=== "Python"\n\n    a\n\n=== "Go"\n\n    b\n\n### Next',
        )

    def test_lists_get_the_spacing_of_python_markdown(self) -> None:
        self.assertEqual(convert("Rules:\n- a\n  - b\n- c\n- d"), "Rules:\n\n- a\n    - b\n\n- c\n- d")

    def test_links_change_but_code_does_not(self) -> None:
        self.assertEqual(convert("[`a`](b) `f[0](x)`"), "[`a`](B) `f[0](x)`")

    def test_a_bar_in_the_code_of_a_table_loses_its_escape(self) -> None:
        self.assertEqual(convert(r"| `a\|b` | c\|d |"), r"| `a|b` | c\|d |")


class StagingTest(unittest.TestCase):
    def test_a_page_that_the_index_omits_is_in_the_navigation(self) -> None:
        files = stage_pages.site_files() | {Path("docs/operations/new.md"): Path("operations/new.md")}
        self.assertIn("operations/new.md", str(stage_pages.navigation(files)))

    def test_links_lead_to_the_site_or_the_repository(self) -> None:
        def relink(link: str) -> str:
            return stage_pages.relink(stage_pages.site_files(), stage_pages.INDEX, link)

        self.assertEqual(relink("../CHANGELOG.md#a"), "operations/changelog.md#a")
        self.assertEqual(relink("../go.mod"), stage_pages.REPOSITORY_URL + "/go.mod")
        self.assertRaises(SystemExit, relink, "missing.md")


class GoApiTest(unittest.TestCase):
    def test_declarations_get_headings_and_comments_stay_text(self) -> None:
        page = go_api.convert(
            'package p // import "a/p"\n\nPackage p works.\n\nTYPES\n\n'
            "type T struct {\n\tA int\n\n\tB int\n}\n    T is a *U or <v>.\n\n        t := *u\n\n"
            "func (t *T) Do()\n    Do does.\n"
        )
        self.assertIn("## Package p\n", page)
        self.assertIn("### p.T\n\n```go\ntype T struct {\n\tA int\n\n\tB int\n}\n```", page)
        self.assertIn("T is a \\*U or &lt;v&gt;.\n\n    t := *u\n", page)
        self.assertIn("#### T.Do\n\n```go\nfunc (t *T) Do()\n```\n\nDo does.", page)


class SearchTest(unittest.TestCase):
    def test_guides_precede_generated_entries(self) -> None:
        for generated in [*stage_pages.API_PAGES.values(), Path("reference/cli.md")]:
            location = f"{generated.with_suffix('.html')}#retry"
            self.assertLess(rank_search.rank("applications/queues.html#retry"), rank_search.rank(location))

    def test_an_unknown_search_worker_fails_the_build(self) -> None:
        self.assertRaises(SystemExit, rank_search.sort_by_rank, "results.sort(compare)")


class CheckTest(unittest.TestCase):
    def test_only_broken_links_and_other_hosts_are_reported(self) -> None:
        site = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (site / "a.css").write_text("@import 'https://example.com/b.css';")
        (site / "a.html").write_text(
            '<h1 id="top"><a href="a.html#top"><a href="https://example.com/"><link href="a.css">'
            '<a href="#gone"><img src="gone.png"><script src="//example.com/a.js"></script>'
        )
        self.assertEqual(
            [problem.removeprefix(f"{site}/") for problem in check_site.problems(site)],
            [
                "a.html: broken link #gone",
                "a.html: broken link gone.png",
                "a.html: loads //example.com/a.js",
                "a.css: loads https://example.com/b.css",
            ],
        )
