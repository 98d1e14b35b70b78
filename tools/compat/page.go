package main

import (
	"path/filepath"
	"strings"
)

// openLinks is a Node.js script. It decodes the links in the files that its arguments name, as the web page does, and
// prints the name of each file whose link does not open whole.
const openLinks = `
import { readFileSync } from "node:fs";
const source = readFileSync("internal/view/page/js/link.js", "base64");
const { fromLink } = await import("data:text/javascript;base64," + source);
for (const file of process.argv.slice(1)) {
  const run = await fromLink(readFileSync(file, "utf8").trim()).catch(() => null);
  if (run?.name !== "größe.scenario" || run.seed !== 7 || !run.source.includes("nodes ")) console.log(file);
}
`

// openPageLinks checks that the web page decodes the stored links of all releases.
func openPageLinks() (breaks []string, err error) {
	files, err := filepath.Glob("tools/compat/stored/testdata/released/*/link.txt")
	if err != nil {
		return nil, err
	}
	out, err := run(".", "node", append([]string{"--input-type=module", "-e", openLinks}, files...)...)
	for file := range strings.Lines(string(out)) {
		breaks = append(breaks, strings.TrimSpace(file)+": does not open whole")
	}
	return breaks, err
}
