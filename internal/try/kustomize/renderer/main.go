// Command renderer renders a kustomization for a test that does not link kustomize. Package inputs starts it. All its
// work happens during package initialization, in inputs.Link.
package main

import (
	"log"

	_ "towtank/internal/try/kustomize"
)

func main() { log.Fatal("this program is started by package towtank/tank") }
