package docs_test

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	markdownFence   = regexp.MustCompile("(?ms)^ *```.*?^ *```")
	markdownCode    = regexp.MustCompile("`[^`]*`")
	markdownLink    = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	markdownHeading = regexp.MustCompile(`(?m)^#+ +(.*)$`)
	notInAnchor     = regexp.MustCompile(`[^\pL\pN _-]`)
	pageMention     = regexp.MustCompile(`(?:^|[^\w/]|\.\./)(docs/[a-z][a-z0-9/-]*\.md)\b`)
)

// linkingExtensions are those of the files that may name a page; the Makefile and some scripts have none.
var linkingExtensions = []string{"", ".go", ".html", ".js", ".md", ".mk", ".scenario", ".sh", ".txtar", ".yaml"}

// TestLinks checks that every relative link and anchor in Markdown files exists, and every page that a file names.
func TestLinks(t *testing.T) {
	repo := os.DirFS("..")
	links := 0
	err := fs.WalkDir(repo, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && (slices.Contains([]string{".git", "bin", "site", "soak"}, name) || d.Name() == "node_modules") {
			return fs.SkipDir
		}
		if name == "tools/compat/stored/testdata" { // these files name the pages of their own releases
			return fs.SkipDir
		}
		if !d.Type().IsRegular() || !slices.Contains(linkingExtensions, path.Ext(name)) {
			return nil
		}
		data, err := fs.ReadFile(repo, name)
		if err != nil {
			return err
		}
		for _, m := range pageMention.FindAllStringSubmatch(string(data), -1) {
			if _, err := fs.Stat(repo, m[1]); err != nil {
				t.Errorf("%s names %s, which does not exist", name, m[1])
			}
		}
		if path.Ext(name) != ".md" {
			return nil
		}
		prose := markdownCode.ReplaceAllString(markdownFence.ReplaceAllString(string(data), ""), "")
		for _, m := range markdownLink.FindAllStringSubmatch(prose, -1) {
			if !strings.Contains(m[1], ":") { // not a URL
				links++
				checkLink(t, repo, name, m[1])
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if links == 0 {
		t.Error("found no links")
	}
}

// TestEveryPageIsListed checks that a reader can find each page in the index for its directory.
func TestEveryPageIsListed(t *testing.T) {
	repo := os.DirFS("..")
	for pattern, index := range map[string]string{
		"docs/*.md":             "README.md",
		"docs/plugin/*.md":      "README.md",
		"docs/simulator/*.md":   "README.md",
		"docs/reference/*.md":   "docs/reference/README.md",
		"docs/development/*.md": "CONTRIBUTING.md",
	} {
		text, err := fs.ReadFile(repo, index)
		if err != nil {
			t.Fatal(err)
		}
		listed := map[string]bool{index: true}
		for _, m := range markdownLink.FindAllStringSubmatch(string(text), -1) {
			listed[path.Join(path.Dir(index), m[1])] = true
		}
		pages, err := fs.Glob(repo, pattern)
		if err != nil || len(pages) == 0 {
			t.Fatalf("found no pages for %s: %v", pattern, err)
		}
		for _, page := range pages {
			if !listed[page] {
				t.Errorf("%s does not list %s", index, page)
			}
		}
	}
}

// checkLink fails the test if a link in the file from leads to no file, or to no heading in it.
func checkLink(t *testing.T, repo fs.FS, from, link string) {
	t.Helper()
	file, anchor, _ := strings.Cut(link, "#")
	target := from
	if file != "" {
		target = path.Join(path.Dir(from), file)
	}
	if _, err := fs.Stat(repo, target); err != nil {
		t.Errorf("%s links to %s: %v", from, link, err)
		return
	}
	if anchor == "" || path.Ext(target) != ".md" {
		return
	}
	data, err := fs.ReadFile(repo, target)
	if err != nil {
		t.Fatal(err)
	}
	var anchors []string // as GitHub derives them
	for _, m := range markdownHeading.FindAllStringSubmatch(markdownFence.ReplaceAllString(string(data), ""), -1) {
		words := notInAnchor.ReplaceAllString(strings.ToLower(m[1]), "")
		anchors = append(anchors, strings.ReplaceAll(words, " ", "-"))
	}
	if !slices.Contains(anchors, anchor) {
		t.Errorf("%s links to %s, but %s has only the anchors %v", from, link, target, anchors)
	}
}
