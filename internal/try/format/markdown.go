// Package format presents the results of towtank try as text, JSON, a Markdown comment for a pull request, SARIF, or a
// diagram. Names come from users, so each format escapes them in its own way. Start with Table and NewTable; Changes is
// the result of a comparison.
//
// Terms:
//   - A cell is the result of one client for one target. A row has the cells of one target.
//   - An arrow is a target with the clients that reach it. It is one entry in the list of allowed connections, and
//     becomes edges of the map.
//   - The map is the graph of connections that the web page and the diagrams show.
//
// Package facts defines targets, lines, outcomes, verdicts and causes.
package format

import (
	"fmt"
	"strings"

	"towtank/internal/try/facts"
	"towtank/internal/try/finding"
	"towtank/lib/escape"
)

// maxCommentBytes is the size beyond which a pull request comment gets no more entries. GitHub rejects a comment of
// more than 65,536 characters.
const maxCommentBytes = 60_000

// comment builds a pull request comment in Markdown, and counts the entries that are omitted because they would exceed
// maxCommentBytes.
type comment struct {
	strings.Builder
	omitted int
}

// markupEscaper escapes the characters that could make a name act as Markdown, HTML, a link or an @-mention.
var markupEscaper = strings.NewReplacer(`\`, `\\`, "`", "\\`", "*", `\*`, "_", `\_`, "[", `\[`, "]", `\]`, "|", `\|`,
	"~", `\~`, "#", `\#`, "$", `\$`, "<", "&lt;", ">", "&gt;", "&", "&amp;", "@", "@&#8203;", "://", ":&#8203;//")

func escapeMarkdown(text string) string { return markupEscaper.Replace(escape.Line(text)) }

func (c *comment) entry(text string) {
	if c.Len()+len(text) > maxCommentBytes {
		c.omitted++
		return
	}
	c.WriteString(text)
}

func (c *comment) list(title string, items []string) {
	if len(items) > 0 {
		fmt.Fprintf(c, "\n**%s**\n\n", title)
	}
	for _, item := range items {
		c.entry("- " + escapeMarkdown(item) + "\n")
	}
}

// folded writes items as a collapsed <details> list. It writes nothing if items is empty.
func (c *comment) folded(title string, items []string) {
	if len(items) == 0 {
		return
	}
	fmt.Fprintf(c, "\n<details><summary>%s (%d)</summary>\n\n", title, len(items))
	for _, item := range items {
		c.entry("- " + escapeMarkdown(item) + "\n")
	}
	c.WriteString("\n</details>\n")
}

func (c *comment) end() string {
	if c.omitted > 0 {
		fmt.Fprintf(c, "\n%d more entries do not fit into a comment. Run `towtank try` to see them.\n", c.omitted)
	}
	return c.String()
}

func newComment(ok bool, summary string, n Notes) *comment {
	c := &comment{}
	verdict := "passed"
	if !ok {
		verdict = "failed"
	} else if len(n.NotChecked) > 0 || n.confirmsNothing() {
		verdict = "is incomplete"
	}
	fmt.Fprintf(c, "### Towtank: the check of connections %s\n\n%s\n", verdict, escapeMarkdown(summary))
	return c
}

// Markdown formats t as a pull request comment: first the failures and warnings, then the allowed connections.
func Markdown(t *Table) string {
	c := newComment(t.OK, t.Summary(), t.Notes)
	c.list("Expectations that are not met", t.Unmet)
	problems := map[facts.Verdict][]string{}
	for _, p := range t.Problems() {
		text := strings.Join(p.Reasons, " ")
		if len(p.Connections) > 0 {
			text = strings.Join(p.Connections, "; ") + ": " + text
		}
		problems[p.Verdict] = append(problems[p.Verdict], text)
	}
	c.list("Failing connections", problems[facts.Unreached])
	c.list("Not known", problems[facts.Unknown])
	c.list("Warnings", t.Warnings)
	c.list("Notes", append(problems[facts.None], t.Remarks...))
	c.list("Allowed connections (target ← clients)", allowedLines(t.Connections))
	c.folded("Real nodes", t.RealNodes)
	c.folded("Assumed", t.Assumed)
	c.folded("Left out", t.LeftOut)
	return c.end()
}

// MarkdownChanges formats changes as a pull request comment, with a table of the changed connections.
func MarkdownChanges(changes *Changes) string {
	c := newComment(changes.OK, changes.Summary(), changes.Notes)
	c.list("Expectations that are not met", changes.Unmet)
	if len(changes.Changes) > 0 {
		c.WriteString("\n| Change | Client | Target | Before | After | Why |\n|---|---|---|---|---|---|\n")
	}
	for _, group := range changes.Grouped() {
		var targets, why []string
		for _, change := range group {
			targets = append(targets, escapeMarkdown(change.Target))
		}
		change := group[0]
		for _, sentence := range explainChange(change) {
			why = append(why, escapeMarkdown(sentence))
		}
		before := escapeMarkdown(change.Before)
		after := escapeMarkdown(change.Result())
		c.entry(fmt.Sprintf("| **%s** | %s | %s | %s | %s | %s |\n", change.Label(), escapeMarkdown(change.Who),
			strings.Join(targets, "<br>"), before, after, strings.Join(why, "<br>")))
	}
	notes := changes.newNotes()
	c.list("Not checked", notes.NotChecked)
	c.list("Warnings", notes.Warnings)
	c.list("Notes", notes.Remarks)
	c.folded("Assumed", notes.Assumed)
	c.folded("Left out", notes.LeftOut)
	return c.end()
}

// MarkdownFindings formats a result that has only findings, and no connections, as a pull request comment.
func MarkdownFindings(ok bool, summary string, n Notes) string {
	c := newComment(ok, summary, n)
	var errors []string
	for _, f := range n.Findings {
		if f.Level == finding.Error {
			errors = append(errors, f.String())
		}
	}
	c.list("Errors", errors)
	c.list("Warnings", n.Warnings)
	c.list("Notes", n.Remarks)
	c.folded("Assumed", n.Assumed)
	c.folded("Left out", n.LeftOut)
	return c.end()
}
