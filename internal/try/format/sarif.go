package format

import (
	"cmp"
	"encoding/json"
	"net/url"
	"path/filepath"
	"strings"

	"towtank/internal/ground/version"
	"towtank/internal/try/checks"
	"towtank/internal/try/finding"
)

// warningRule is the rule of all checks that have none of their own. Each result names its check.
const warningRule = "warning"

// rules returns the rules of all checks, in the terms of SARIF.
func rules() []object {
	out := []object{{"id": warningRule, "defaultConfiguration": object{"level": finding.Warning},
		"shortDescription": object{"text": "The manifests probably do not mean what they say"}}}
	for _, c := range checks.All() {
		if c.Rule == c.ID {
			out = append(out, object{"id": c.Rule, "defaultConfiguration": object{"level": c.Level},
				"shortDescription": object{"text": c.Doc}, "help": object{"text": c.Remedy}})
		}
	}
	return out
}

type object = map[string]any

// SARIF returns findings in version 2.1.0 of that format. Code scanning needs a place for each, so those that have
// none are put on the first line of a file. It leaves out those that the earlier version has too.
func SARIF(findings []finding.Finding, file string) string {
	// In a message of SARIF, brackets make a link and braces a placeholder.
	literal := strings.NewReplacer(`\`, `\\`, "[", `\[`, "]", `\]`, "{", "{{", "}", "}}")
	results := []object{}
	for _, f := range findings {
		if f.Old {
			continue
		}
		if f.File == "" {
			f.File = file
			f.Line = 1
		}
		place := url.URL{Path: filepath.ToSlash(filepath.Clean(f.File))}
		if filepath.IsAbs(f.File) {
			place.Scheme = "file"
		}
		results = append(results, object{"ruleId": cmp.Or(checks.Of(f).Rule, warningRule), "level": f.Level,
			"message":    object{"text": literal.Replace(f.Text + " [" + f.Check + "]")},
			"properties": object{"check": f.Check},
			"locations": []object{{"physicalLocation": object{
				"artifactLocation": object{"uri": place.String()}, "region": object{"startLine": max(f.Line, 1)},
			}}}})
	}
	data, _ := json.MarshalIndent(object{ // it is plain data
		"version": "2.1.0", "$schema": "https://json.schemastore.org/sarif-2.1.0.json",
		"runs": []object{{"results": results,
			"tool": object{"driver": object{"name": "towtank", "version": version.Source(), "rules": rules()}}}},
	}, "", "  ")
	return string(data) + "\n"
}
