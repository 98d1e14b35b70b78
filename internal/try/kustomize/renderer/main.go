// Command renderer renders a kustomization for a test that does not link kustomize. Package inputs starts it, and all
// its work happens while it is initialized.
package main

import (
	"log"

	_ "towtank/internal/try/kustomize"
)

func main() { log.Fatal("this program is started by package towtank/tank") }
