package format

import (
	"fmt"
	"strings"
	"unicode/utf8"

	"towtank/internal/try/gate"
	"towtank/lib/escape"
	"towtank/lib/lists"
)

// maxColumns is the maximum width of a line of text output.
const maxColumns = 120

// Text builds text output whose lines are wrapped at maxColumns.
type Text struct{ strings.Builder }

// Paragraph writes the string "words" and a newline, wrapped at maxColumns. Each line after the first starts with the
// string "indent".
func (t *Text) Paragraph(indent, words string) {
	line := []rune(escape.Line(words))
	for len(line) > maxColumns {
		end := maxColumns
		for end > len(indent) && line[end] != ' ' {
			end--
		}
		rest := end + 1
		if end == len(indent) {
			end = maxColumns
			for i := maxColumns - 1; i > len(indent) && end == maxColumns; i-- { // as in a long list of labels
				if line[i] == ',' {
					end = i + 1
				}
			}
			rest = end
		}
		t.WriteString(string(line[:end]) + "\n")
		rest -= len(indent)
		line = line[rest:]
		copy(line, []rune(indent))
	}
	t.WriteString(string(line) + "\n")
}

const columnGap = 3

func columnWidths(rows [][]string) (out []int, all int) {
	for _, row := range rows {
		for i, cell := range row {
			if i == len(out) {
				out = append(out, 0)
			}
			out[i] = max(out[i], utf8.RuneCountInString(cell))
		}
	}
	for _, w := range out {
		all += w + columnGap
	}
	return out, all - columnGap
}

// columns writes the rows as aligned columns. If the first cell of a row would make the table wider than maxColumns,
// that cell gets a line of its own.
func (t *Text) columns(rows [][]string) {
	w, all := columnWidths(rows)
	w[0] = max(0, w[0]-max(0, all-maxColumns))
	for _, row := range rows {
		line := ""
		for i, cell := range row {
			if i == 0 && utf8.RuneCountInString(cell) > w[0] {
				t.Paragraph("    ", cell)
				cell = ""
			}
			line += cell + strings.Repeat(" ", w[i]+columnGap-utf8.RuneCountInString(cell))
		}
		t.Paragraph("    ", strings.TrimRight(line, " "))
	}
}

// Section writes a title followed by the indented lines. It writes nothing if lines is empty.
func (t *Text) Section(title string, lines []string) {
	if len(lines) > 0 {
		t.WriteString("\n" + title + ":\n")
	}
	for _, line := range lines {
		t.Paragraph("    ", "  "+line)
	}
}

func (t *Text) reason(n int, why string) { t.Paragraph("    ", fmt.Sprintf("(%d) %s", n, why)) }

// List writes a section with the given title that lists the names. It shows at most gate.MaxExplainedClients names. It
// writes nothing if there are no names.
func (t *Text) List(title string, names []string) {
	if len(names) > 0 {
		t.Section(title, []string{lists.SummarizeN(names, gate.MaxExplainedClients)})
	}
}
