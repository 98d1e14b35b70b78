package manifest

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"unicode/utf16"
	"unicode/utf8"
)

// summarize reads data, and returns kind/name@line for each object, followed by the warnings and the errors.
func summarize(data string) string {
	f := Read([]byte(data))
	var out []string
	for _, o := range f.Objects {
		var v struct{ APIVersion, Kind, Name string }
		_ = json.Unmarshal(o.JSON, &v) // a value that is not an object has no name
		line, _ := o.Find("")
		out = append(out, fmt.Sprintf("%s%s/%s@%d", v.APIVersion, v.Kind, v.Name, line))
	}
	for _, p := range append(f.Warnings, f.Errors...) {
		out = append(out, fmt.Sprintf("%d: %s", p.Line, p.Text))
	}
	return strings.Join(out, " ")
}

func inUTF16(order binary.AppendByteOrder, text string) string {
	var out []byte
	for _, u := range utf16.Encode([]rune(text)) {
		out = order.AppendUint16(out, u)
	}
	return string(out)
}

const two = "kind: A\nname: ü\n---\nkind: B\n"

var cases = []struct{ name, data, want string }{
	{"documents", two, "A/ü@1 B/@4"},
	{"UTF-16 of PowerShell", inUTF16(binary.LittleEndian, "\ufeff"+strings.ReplaceAll(two, "\n", "\r\n")),
		"A/ü@1 B/@4"},
	{"a mark and a Latin-1 byte", "\ufeffkind: A # caf\xe9\n", "A/@1"},
	{"files with marks, put together", "\ufeffkind: A\n\ufeff---\n\ufeffkind: B\n", "A/@1 B/@3"},
	{"Latin-1 in a comment", "# gr\xfc\xdfe\nkind: A\n", "A/@2"},
	{"ends of documents", "%YAML 1.1\n--- # one\nkind: A\n...\nkind: B\n--- {kind: C}\n---\nnull\n", "A/@3 B/@5 C/@6"},
	{"a stream of JSON", "{\"kind\":\n\"A\"}{\"kind\":\"B\"}\n\n\t{\"kind\":\"C\"}\n# end\n", "A/@1 B/@2 C/@4"},
	{"escapes of JSON", `{"kind":"A","name":"\/\ud83d\ude00"}`, "A//😀@1"},
	{"an array", "[\n{\"kind\":\"A\"},\n{\"kind\":\"B\"}]", "A/@2 B/@3"},
	{"a stream that breaks", "{\"kind\":\"A\"}\n{\n\"kind\" \"B\"}\n",
		"A/@1 3: not JSON: invalid character '\"' after object key"},
	{"flow style without ---", "{kind: A}\n\n{kind: B}\n",
		"2: not YAML: line 2: did not find expected <document start>; is a line --- missing between two objects?"},
	{"an indented beginning", "  kind: A\n\nkind: B\n", "2: not YAML: line 2: did not find expected <document start>"},
	{"typed lists", "kind: PodList\napiVersion: v1\nitems:\n- name: a\n- {kind: X, name: b}\n---\nkind: List\nitems:\n",
		"v1Pod/a@4 v1X/b@5"},
	{"a kind that is no list", "kind: AllowList\nspec: {items: []}\n", "AllowList/@1"},
	{"cluster-info dump", `{"kind":"PodList","items":[{"name":"a"}]}
==== START logs for container c of pod default/a ====
---
{"kind":"Log"}==== END logs for container c of pod default/a ====
{"kind":"ServiceList","items":[{"name":"b"}]}`, "Pod/a@1 Service/b@5"},
	{"a key twice", "kind: A\nname: a\nname: b\n", `A/b@1 3: the key "name" is given twice: the last one counts`},
	{"a key twice in JSON", `{"kind":"A","name":"a","name":"b"}`,
		`A/b@1 1: the key "name" is given twice: the last one counts`},
	{"two objects without ---", "kind: A\nkind: B\n",
		`B/@1 2: the key "kind" is given twice: the last one counts, and an object is lost: is a line --- missing?`},
	{"a merge", "base: &b {name: a, kind: A}\n<<: *b\nname: b\n", "A/b@1"},
}

func TestRead(t *testing.T) {
	for _, c := range cases {
		if got := summarize(c.data); got != c.want {
			t.Errorf("%s: found %s, want %s", c.name, got, c.want)
		}
	}
}

func TestWholeNumbersWithAPoint(t *testing.T) {
	if got := Read([]byte(`{"ports": [80.0]}`)).Objects[0].JSON; string(got) != `{"ports":[80]}` {
		t.Errorf("found %s", got)
	}
}

func TestLimits(t *testing.T) {
	laughs := "a0: &a0 [x, x]\n"
	for i := range 80 {
		laughs += fmt.Sprintf("a%d: &a%[1]d [*a%d, *a%[2]d]\n", i+1, i)
	}
	nested := func(n int) string { return strings.Repeat(`{"a":`, n) + "1" + strings.Repeat("}", n) }
	for _, c := range []struct{ name, data, want string }{
		{"aliases of a long text", "a: &a " + strings.Repeat("x", 500_000) + "\nb:\n" + strings.Repeat("- *a\n", 4000),
			"allowed: 16 MiB in a file"},
		{"aliases of aliases", laughs, "allowed: 16 MiB in a file"},
		{"JSON", nested(MaxDepth + 1), "allowed: 200"},
		{"YAML", "a: " + nested(9000), "allowed: 200"},
		{"beyond the parsers' own limits", nested(20_000), "allowed: 200"},
		{"at the limit", nested(MaxDepth), "/@1"},
	} {
		if got := summarize(c.data); !strings.HasSuffix(got, c.want) {
			t.Errorf("%s: found %.200s, want %s", c.name, got, c.want)
		}
	}
	if _, err := All(endless{}); err != ErrTooLarge {
		t.Errorf("endless input: found %v", err)
	}
}

type endless struct{}

func (endless) Read(b []byte) (int, error) { return len(b), nil }

// Every object must be valid JSON, and every position must be a line of the file. The same text in UTF-16 must give as
// many objects and errors.
func FuzzRead(f *testing.F) {
	for _, c := range cases {
		f.Add([]byte(c.data))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		file := Read(data)
		last := countLines(Text(data)) + 1
		for _, o := range file.Objects {
			if line, _ := o.Find("metadata.name"); !json.Valid(o.JSON) || line < 1 {
				t.Fatalf("found %q at line %d", o.JSON, line)
			}
		}
		for _, p := range file.Errors {
			if p.Line < 1 || (p.Line > last && !strings.Contains(p.Text, "aliases")) {
				t.Fatalf("found %+v in %d lines", p, last)
			}
		}
		if text := string(data); utf8.Valid(data) && !strings.ContainsAny(text, "\x00\ufeff") {
			again := Read([]byte(inUTF16(binary.LittleEndian, "\ufeff"+text)))
			if len(again.Objects) != len(file.Objects) || len(again.Errors) != len(file.Errors) {
				t.Fatalf("in UTF-16: found %+v, want %+v", again, file)
			}
		}
	})
}
