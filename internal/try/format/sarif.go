package format

import (
	"cmp"
	"encoding/json"
	"net/url"
	"path/filepath"
	"strings"

	"towtank/internal/try/checks"
	"towtank/internal/try/finding"
	"towtank/lib/version"
)

// warningRule is the SARIF rule ID of all checks that have no rule of their own. Each result also names its check.
const warningRule = "warning"

// rules returns the rule definitions for SARIF output. The first is the general rule warningRule, which many checks
// share. It is followed by one rule for each check that uses its own ID as its SARIF rule ID.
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

// SARIF formats the findings as SARIF 2.1.0. It omits the findings that the earlier version of the manifests also has.
// GitHub code scanning needs a location for each result, so a finding without a location is put on line 1 of the given
// file.
func SARIF(findings []finding.Finding, file string) string {
	// In a SARIF message, brackets start a link and braces start a placeholder.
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
