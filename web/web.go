// Package web is the page on which one sees the tank: the same files as a static site with the simulator as
// WebAssembly, behind `towtank view`, and as a report in one file.
package web

import (
	"embed"
	"encoding/json"
	"fmt"
	"html"
	"io/fs"
	"regexp"
	"slices"
	"strings"

	"towtank/scenarios/gallery"
	"towtank/scenarios/lang"
	"towtank/scenarios/record"
)

//go:embed page
var embedded embed.FS

// Page is the directory of the page.
func Page() fs.FS {
	dir, err := fs.Sub(embedded, "page")
	if err != nil {
		panic(err) // the name is a constant
	}
	return dir
}

// Group is a part of the gallery.
type Group struct {
	Title    string            `json:"title,omitempty"`
	Examples []gallery.Example `json:"examples"`
}

// Examples returns examples.json.
func Examples() ([]byte, error) {
	list, err := gallery.Examples()
	if err != nil {
		return nil, err
	}
	bugs, err := gallery.Bugs()
	if err != nil {
		return nil, err
	}
	const title = "Bugs that others had, mended here. Recordings with the bugs are on the site that make site writes."
	return json.Marshal([]Group{{Examples: list}, {Title: title, Examples: bugs}})
}

// Commands returns commands.json, from which the editor knows the language.
func Commands() []byte {
	data, _ := json.Marshal(lang.Descriptions()) // they are texts
	return data
}

// modules are the page's own, each after those that it needs.
var modules = []string{
	"dom", "tank", "link", "frames", "way", "board", "hint", "editor", "details", "table", "graph", "layout", "drawing",
	"viewport", "overview", "map", "reach", "paste", "main",
}

var (
	imports = regexp.MustCompile(`(?m)^import .*;\n`)
	exports = regexp.MustCompile(`(?m)^export `)
)

// bundle makes one script of the modules, whose names at the top are all different.
func bundle() (string, error) {
	var b strings.Builder
	for _, m := range modules {
		data, err := fs.ReadFile(Page(), "js/"+m+".js")
		if err != nil {
			return "", err
		}
		fmt.Fprintf(&b, "// %s.js\n%s", m, exports.ReplaceAllString(imports.ReplaceAllString(string(data), ""), ""))
	}
	return b.String(), nil
}

// Report returns one file that shows runs, and needs nothing beside it. Runs that failed come first.
func Report(title string, runs []*record.Run) ([]byte, error) {
	read := func(name string) string {
		data, err := fs.ReadFile(Page(), name)
		if err != nil {
			panic(err) // it is embedded
		}
		return string(data)
	}
	script, err := bundle()
	if err != nil {
		return nil, err
	}
	data, err := json.Marshal(runs) // it writes < as \u003c, so that no text ends the element
	if err != nil {
		return nil, err
	}
	layout := "" // only a map needs the library
	if slices.ContainsFunc(runs, func(r *record.Run) bool { return r.Table != nil }) {
		layout = "<script>\n/* dagre\n\n" + read("third_party/dagre.LICENSE") + "*/\n" + read("third_party/dagre.js") +
			"</script>"
	}
	page := read("index.html")
	for _, r := range []struct{ old, new string }{
		{"<title>Towtank</title>", "<title>" + html.EscapeString(title) + "</title>"},
		{`<link rel="stylesheet" href="style.css">`, "<style>\n" + read("style.css") + "</style>"},
		{`<link rel="stylesheet" href="reach.css">`, "<style>\n" + read("reach.css") + "</style>"},
		{`<script defer src="third_party/dagre.js"></script>`, layout},
		{`<script type="module" src="js/main.js"></script>`, `<script type="application/json" id="runs">` +
			string(data) + "</script>\n<script type=\"module\">\n" + script + "</script>"},
	} {
		if strings.Count(page, r.old) != 1 {
			return nil, fmt.Errorf("index.html: want %q once", r.old)
		}
		page = strings.Replace(page, r.old, r.new, 1)
	}
	return []byte(page), nil
}
