package harness

import (
	"fmt"
	"testing"
)

func TestVariantsArePairwise(t *testing.T) {
	names := append([]string{"ip", "traffic"}, featureNames...)
	// choice returns the value of a Variant in a column, and the number of values that the column may have.
	choice := func(v Variant, column int) (string, int) {
		if column < 2 {
			return []string{v.IP, v.Traffic}[column], 3
		}
		return fmt.Sprint(v.Has(1 << (column - 2))), 2
	}
	for a := range names {
		for b := range a {
			pairs := map[[2]string]bool{}
			want := 0
			for _, v := range variants {
				first, m := choice(v, a)
				second, n := choice(v, b)
				pairs[[2]string{first, second}] = true
				want = m * n
			}
			if len(pairs) != want {
				t.Errorf("%s and %s: found the pairs %v, want %d", names[a], names[b], pairs, want)
			}
		}
	}
}
