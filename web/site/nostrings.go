package main

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
)

// generatedString matches the start of a String method that protobuf's generator has written.
var generatedString = regexp.MustCompile(`(?m)^func \(this \*(\w+)\) String\(\) string \{$`)

// generatedReset matches the start of such a Reset method.
var generatedReset = regexp.MustCompile(`(?m)^(func \(m \*\w+\) )Reset\(`)

// fieldDocs has the descriptions of a package's fields. They are in variables, which the linker keeps.
const fieldDocs = "types_swagger_doc_generated.go"

// withoutStrings copies the module k8s.io/api, with String methods that return only the name of the type. The linker
// keeps every String method, and these print all fields, which the simulator never asks for. Nor does it call Reset.
func withoutStrings(from, to string) error {
	return fs.WalkDir(os.DirFS(from), ".", func(name string, e fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case e.Name() == "testdata":
			return fs.SkipDir
		case e.IsDir():
			return os.MkdirAll(filepath.Join(to, name), 0o755)
		case e.Name() == fieldDocs:
			return nil
		}
		text, err := os.ReadFile(filepath.Join(from, name))
		if err != nil {
			return err
		}
		if e.Name() == "generated.pb.go" { // the body stays, because it uses imports
			text = generatedString.ReplaceAll(text,
				[]byte("func (*$1) String() string { return \"$1\" }\n\nfunc (this *$1) _() string {"))
			text = generatedReset.ReplaceAll(text, []byte("${1}_("))
		}
		return os.WriteFile(filepath.Join(to, name), text, 0o644)
	})
}
