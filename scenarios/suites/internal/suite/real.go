//go:build towtank_real

package suite

import "towtank/e2e/suites"

func init() { suites.Use() }
