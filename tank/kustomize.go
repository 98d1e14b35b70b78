//go:build !towtank_no_kustomize

package tank

// Link kustomize into the test binary, so that it can render kustomizations on a machine without Go.
import _ "towtank/internal/try/kustomize"
