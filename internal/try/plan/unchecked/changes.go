package unchecked

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"towtank/internal/try/finding"
	"towtank/internal/try/plan/untyped"
	"towtank/lib/escape"
	"towtank/lib/lists"
	"towtank/lib/manifest"
)

// Changes compares the parts of two versions of the input, and returns a finding for each relevant difference. objects
// are those of the later version.
func Changes(earlier, later []Part, objects []*untyped.Object) (out []finding.Finding) {
	isUnapplied := func(dir string) bool { return hasUnapplied(dir, objects, later) }
	parts := map[string][2][]Part{}
	for side, list := range [][]Part{earlier, later} {
		for _, u := range list {
			both := parts[u.Key]
			both[side] = append(both[side], u)
			parts[u.Key] = both
		}
	}
	for _, key := range lists.SortedKeys(parts) {
		was := parts[key][0]
		is := parts[key][1]
		if !slices.ContainsFunc(slices.Concat(was, is), func(u Part) bool { return !u.isRedundant }) {
			continue
		}
		if len(is) == 0 && slices.ContainsFunc(was[0].appliedDirs, isUnapplied) {
			was = slices.Clone(was)
			was[0].OnlyEdits = false
			was[0].Why = was[0].Object + " applied manifests that are still in the input"
		}
		for i := range max(len(was), len(is)) {
			if f, differs := Compare(was[min(i, len(was)):], is[min(i, len(is)):]); differs {
				out = append(out, f)
			}
		}
	}
	return out
}

// hasUnapplied reports whether the input has objects from the directory dir, but no Flux or Argo CD object that applies
// that directory. Such objects go into the simulated cluster, although Flux or Argo CD may delete them from the real
// cluster.
func hasUnapplied(dir string, objects []*untyped.Object, parts []Part) bool {
	isInside := func(o *untyped.Object) bool {
		return strings.Contains("/"+strings.ReplaceAll(filepath.ToSlash(o.Manifest.File), " (", "/")+"/", "/"+dir+"/")
	}
	return slices.ContainsFunc(objects, isInside) &&
		!slices.ContainsFunc(parts, func(u Part) bool { return slices.Contains(u.appliedDirs, dir) })
}

// Compare returns a finding about a change to a part of the input that the simulation does not evaluate. The
// part's earlier version is oldList[0], and its current version is newList[0]. Further elements are ignored. One of the
// lists is empty if the part was added or removed. The caller should report the finding only if the result "differs" is
// true.
func Compare(oldList, newList []Part) (f finding.Finding, differs bool) {
	u := slices.Concat(newList, oldList)[0]
	how := "is new"
	f = finding.Finding{Check: u.Check, Object: u.Object, Key: u.Key, File: u.File, Line: u.Line, NotChecked: true}
	switch {
	case len(oldList) > 0 && len(newList) > 0 && u.whole != nil && reflect.DeepEqual(u.whole, oldList[0].whole):
	case len(oldList) > 0 && u.IsHarmless != nil &&
		u.IsHarmless(oldList[0].Content.(untyped.Fields), u.Content.(untyped.Fields)):
	case len(oldList) > 0 && len(newList) > 0:
		fields := changedFields(oldList[0].Content, u.Content, oldList[0].Live && !u.Live)
		how = "has changed"
		differs = len(fields) > 0
		if differs && fields[0] != "" {
			how = how + " in " + lists.Summarize(fields)
			f.Field = fields[0]
		}
		if oldList[0].Check == finding.InputNotRead && u.OnlyEdits { // the earlier version was not read
			f.Check = finding.InputNotRead
			u.Why = u.Object + " was not read in the earlier version"
			differs = true
			how = "is read now"
		}
	case u.OnlyEdits:
	case len(newList) == 0:
		how = "is gone"
		differs = true
		f.File = ""
		f.Line = 0
	default:
		differs = true
	}
	f.Text = escape.Line(u.Why + ". It " + how)
	return f, differs
}

// changedFields returns the field paths at which two decoded JSON values differ. It ignores container images, and
// comments in embedded files. If isPatch is set, newValue is treated as a patch on top of oldValue, so a field that is
// missing from newValue counts as unchanged.
func changedFields(oldValue, newValue any, isPatch bool) (out []string) {
	if reflect.DeepEqual(oldValue, newValue) {
		return nil
	}
	var compare func(path string, a, b any)
	compare = func(path string, a, b any) {
		was, wasMap := a.(map[string]any)
		is, isMap := b.(map[string]any)
		switch {
		case isPatch && b == nil:
		case (wasMap || a == nil) && (isMap || b == nil) && len(was)+len(is) > 0:
			for _, key := range lists.Union(lists.SortedKeys(was), lists.SortedKeys(is)...) {
				compare(strings.Replace(path+"."+key, ".[", "[", 1), was[key], is[key])
			}
		case !reflect.DeepEqual(a, b):
			out = append(out, strings.TrimPrefix(path, "."))
		}
	}
	compare("", withoutImages("", oldValue), withoutImages("", newValue))
	return out
}

var (
	// imageKey matches the names of the values that only choose an image, and imageLine the same in a template.
	imageKey  = regexp.MustCompile(`(?i)(image|image\.?(name|tag)|(^|\.)(tag|newTag|digest|appVersion))$`)
	imageLine = regexp.MustCompile(`(?m)^\s*(#.*|//.*|(- )?(image|tag):.*)?\n`)
)

// withoutImages returns a copy of the JSON value v without the fields that choose container images. parentKey is the
// key under which v is stored. Lists become maps with keys such as "[2]". Multi-line strings are parsed as YAML, which
// removes their comments. A map that loses all its fields becomes nil.
func withoutImages(parentKey string, v any) any {
	switch v := v.(type) {
	case untyped.Fields:
		return withoutImages(parentKey, map[string]any(v))
	case []any:
		entries := map[string]any{}
		for i, entry := range v {
			entries[fmt.Sprintf("[%d]", i)] = entry
		}
		return withoutImages(parentKey, entries)
	case map[string]any:
		out := map[string]any{}
		isParameter := imageKey.MatchString(untyped.Fields(v).Text("name")) && v["value"] != nil
		for key, value := range v {
			if value == nil {
				value = "null" // an explicit null removes a default value of a chart
			}
			_, isMap := value.(map[string]any)
			isImage := !isMap && ((imageKey.MatchString(key) && parentKey != "ref") || imageKey.MatchString(parentKey))
			if key == "images" {
				value = nonImageEntries(value)
			}
			if rest := withoutImages(key, value); rest != nil && !isImage && !isParameter {
				out[key] = rest
			}
		}
		if len(out) == 0 && len(v) > 0 {
			return nil
		}
		return out
	case string:
		if strings.Contains(v, "\n") {
			return normalizeText(v)
		}
	}
	return v
}

// nonImageEntries returns the entries of the map v that do not describe a container image, or nil if there are none.
// The map is the value of a key named "images". That key usually lists container images, but it may also configure an
// application that is called "images".
func nonImageEntries(v any) any {
	images, _ := v.(map[string]any)
	rest := map[string]any{}
	for name, entry := range images {
		fields, isMap := entry.(map[string]any)
		_, isText := entry.(string)
		if !isText && !(isMap && slices.ContainsFunc([]string{"repository", "tag", "digest"},
			func(key string) bool { return fields[key] != nil })) {
			rest[name] = entry
		}
	}
	if len(rest) == 0 {
		return nil
	}
	return rest
}

// normalizeText prepares the text of a file for a comparison that ignores comments and container images. It parses the
// text as YAML, and returns the documents without their image fields. If parsing fails, it returns the text without
// blank lines, comment lines and image lines.
func normalizeText(text string) any {
	file := manifest.Read([]byte(text))
	var documents []any
	for _, o := range file.Objects {
		var document untyped.Fields
		if json.Unmarshal(o.JSON, &document) != nil {
			break
		}
		if document["apiVersion"] != nil && document["kind"] == nil { // a Chart.yaml
			document.Remove("version")
		}
		documents = append(documents, document)
	}
	switch {
	case len(file.Errors) > 0 || len(documents) < len(file.Objects):
		return imageLine.ReplaceAllString(string(manifest.Text([]byte(text))), "")
	case len(documents) == 0:
		return nil
	case len(documents) == 1:
		return withoutImages("", documents[0])
	}
	return withoutImages("", documents)
}
