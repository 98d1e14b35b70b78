//go:build towtank_real

package harness

import "towtank/e2e/suites"

func init() { suites.Use() }
