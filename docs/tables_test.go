package docs_test

import (
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
)

// cellCount returns the number of cells in a row of a Markdown table. A bar ends a cell even inside code, unless it is
// escaped.
func cellCount(row string) int {
	row = strings.ReplaceAll(strings.TrimSpace(row), `\|`, "")
	row = strings.TrimSuffix(strings.TrimPrefix(row, "|"), "|")
	return strings.Count(row, "|") + 1
}

// raggedRows returns the table rows in a Markdown text that have more or fewer cells than their header.
func raggedRows(text string) (ragged []string, tables int) {
	columns := 0
	for line := range strings.Lines(markdownFence.ReplaceAllString(text, "")) {
		switch {
		case !strings.HasPrefix(strings.TrimSpace(line), "|"):
			columns = 0
		case columns == 0:
			columns = cellCount(line)
			tables++
		case cellCount(line) != columns:
			ragged = append(ragged, strings.TrimSpace(line))
		}
	}
	return ragged, tables
}

// A renderer silently drops the cells that exceed the header.
func TestTableRowsMatchTheirHeaders(t *testing.T) {
	repo := os.DirFS("..")
	total := 0
	err := fs.WalkDir(repo, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && slices.Contains([]string{".git", "bin", "site", "soak", "node_modules"}, d.Name()) {
			return fs.SkipDir
		}
		if path.Ext(name) != ".md" {
			return nil
		}
		data, err := fs.ReadFile(repo, name)
		ragged, tables := raggedRows(string(data))
		total += tables
		for _, row := range ragged {
			t.Errorf("%s: this row has another number of cells than its header:\n%s", name, row)
		}
		return err
	})
	if err != nil || total == 0 {
		t.Fatalf("checked %d tables: %v", total, err)
	}
}

func TestRaggedRowsAreFound(t *testing.T) {
	ragged, _ := raggedRows("| a | b |\n|---|---|\n| 1 | `x\\|y` |\n| 1 | 2 | 3 |\n| 1 |\n\n| c |\n|---|\n")
	if want := []string{"| 1 | 2 | 3 |", "| 1 |"}; !slices.Equal(ragged, want) {
		t.Errorf("got %q, want %q", ragged, want)
	}
}
