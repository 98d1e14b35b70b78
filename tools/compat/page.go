package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"regexp"

	"towtank/scenarios/report/record"
)

var reportRuns = regexp.MustCompile(`(?s)<script type="application/json" id="runs">(.*?)</script>`)

// releaseLacks reports whether the named file or directory is absent from the release's source tree.
func (p builtTrees) releaseLacks(name string) bool {
	_, err := os.Stat(filepath.Join(p.releasedTree, name))
	return errors.Is(err, fs.ErrNotExist)
}

// compareRecords checks that the current code can read the JSON that a release embeds in the HTML report of a run. It
// runs two example scenarios with the released binary, and decodes and re-encodes each report's JSON with the current
// types. It returns a message for each report that loses data.
func (p builtTrees) compareRecords() ([]string, error) {
	if p.releaseLacks("scenarios/report/record") {
		return nil, nil
	}
	dir, err := os.MkdirTemp("", "towtank-compat-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	var breaks []string
	for _, name := range []string{"first", "faults"} {
		report := filepath.Join(dir, name+".html")
		file := "scenarios/tour/" + name + ".scenario"
		towtank := filepath.Join(p.releasedBin, "towtank")
		if _, err := run(p.releasedTree, towtank, "run", "--report", report, file); err != nil {
			return nil, err
		}
		page, err := os.ReadFile(report)
		m := reportRuns.FindSubmatch(page)
		if m == nil {
			return nil, errors.Join(err, fmt.Errorf("the report of %s has no record", file))
		}
		var runs []record.Run
		var stored, read any
		err = errors.Join(json.Unmarshal(m[1], &runs), json.Unmarshal(m[1], &stored))
		again, _ := json.Marshal(runs)
		if err := errors.Join(err, json.Unmarshal(again, &read)); err != nil || !includes(read, stored) {
			breaks = append(breaks, fmt.Sprintf("record of %s: does not open whole (error: %v)", file, err))
		}
	}
	return breaks, nil
}

// includes reports whether the first decoded JSON value contains all data of the second. Objects in the first value may
// have extra keys.
func includes(whole, part any) bool {
	switch part := part.(type) {
	case map[string]any:
		object, _ := whole.(map[string]any)
		for key, value := range part {
			if !includes(object[key], value) {
				return false
			}
		}
		return true
	case []any:
		list, _ := whole.([]any)
		for i, value := range part {
			if len(list) != len(part) || !includes(list[i], value) {
				return false
			}
		}
		return true
	}
	return reflect.DeepEqual(whole, part)
}

// linkModule is the JavaScript module that encodes and decodes the web page's shareable links.
const linkModule = "internal/view/page/js/link.js"

// openLink is a Node.js script that tests the web page's shareable links. Its two arguments are JavaScript modules. The
// script encodes a sample scenario as a link with the first module, and decodes the link with the second. It prints
// "lost" if the decoded scenario differs.
const openLink = `
import { readFileSync } from "node:fs";
const load = (file) => import("data:text/javascript;base64," + readFileSync(file, "base64"));
const [released, current] = await Promise.all(process.argv.slice(1).map(load));
const run = { name: "größe.scenario", source: "nodes n1 # ✓\nsettle\n", seed: 7 };
const opened = await current.fromLink(await released.toLink(run)).catch(() => null);
if (Object.keys(run).some((key) => opened?.[key] !== run[key])) console.log("lost");
`

// comparePageLinks checks that the current web page can decode a link that the release's page encodes.
func (p builtTrees) comparePageLinks() ([]string, error) {
	if p.releaseLacks(linkModule) {
		return nil, nil
	}
	releasedModule := filepath.Join(p.releasedTree, linkModule)
	out, err := run(".", "node", "--input-type=module", "-e", openLink, releasedModule, linkModule)
	if len(out) > 0 {
		return []string{"page link: does not open whole"}, nil
	}
	return nil, err
}
