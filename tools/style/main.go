// Command style checks that each statement in the given Go files does only one thing. CONTRIBUTING.md has the rules.
// The command only parses the files, so it also works for files of other platforms, build tags and modules.
//
//	style FILE...
package main

import (
	"flag"
	"fmt"
	"go/parser"
	"go/token"
	"os"
)

func main() {
	flag.Parse()
	status := 0
	for _, name := range flag.Args() {
		fset := token.NewFileSet()
		file, err := parser.ParseFile(fset, name, nil, parser.SkipObjectResolution)
		if err != nil {
			fmt.Fprintln(os.Stderr, "style:", err)
			os.Exit(2)
		}
		for _, f := range check(file) {
			fmt.Printf("%s: %s\n", fset.Position(f.pos), f.message)
			status = 1
		}
	}
	os.Exit(status)
}
