// Package view provides the web page that visualizes simulated clusters. The same files are used in three ways: as a
// static site that runs the simulator as WebAssembly (internal/view/site), served by `towtank view` (Handler), and as a
// single-file report (Report).
package view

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
	"towtank/scenarios/report/record"
)

//go:embed page
var embedded embed.FS

// Page returns the page's embedded static files, with index.html at the root.
func Page() fs.FS {
	dir, err := fs.Sub(embedded, "page")
	if err != nil {
		panic(err) // the name is a constant
	}
	return dir
}

// Group is a section of the page's gallery of example scenarios.
type Group struct {
	Title    string            `json:"title,omitempty"`
	Examples []gallery.Example `json:"examples"`
}

// Examples returns the contents of examples.json: the gallery as a JSON list of Groups.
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

// Commands returns the contents of commands.json, which describes the scenario language to the page's editor.
func Commands() []byte {
	data, _ := json.Marshal(lang.Descriptions()) // cannot fail: the descriptions are plain strings
	return data
}

// modules lists the page's JavaScript modules in dependency order.
var modules = []string{
	"dom", "tank", "link", "frames", "way", "board", "hint", "editor", "details", "table", "graph", "layout", "drawing",
	"viewport", "overview", "map", "reach", "paste", "wording", "state", "live", "stage", "running", "opening", "main",
}

var (
	imports = regexp.MustCompile(`(?m)^import .*;\n`)
	exports = regexp.MustCompile(`(?m)^export `)
)

// bundle concatenates the page's JavaScript modules into one script, and strips their import statements and export
// keywords. This works because the modules' top-level names are unique.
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

// Report returns a self-contained HTML page that shows the recorded runs. The page lists them in the given order and
// opens the first, so callers should put failed runs first.
func Report(title string, runs []*record.Run) ([]byte, error) {
	read := func(name string) string {
		data, err := fs.ReadFile(Page(), name)
		if err != nil {
			panic(err) // the file is embedded
		}
		return string(data)
	}
	script, err := bundle()
	if err != nil {
		return nil, err
	}
	data, err := json.Marshal(runs) // escapes < as \u003c, so the data cannot close the script element
	if err != nil {
		return nil, err
	}
	layout := "" // the layout library is needed only to draw a map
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
