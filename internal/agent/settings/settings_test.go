package settings

import "testing"

func TestMisspeltBoolean(t *testing.T) {
	for _, name := range []string{"strictEgress", "failback"} {
		_, err := Parse[Mode]([]byte(name + ": ture"))
		if want := "setting " + name + ": allowed are true, false"; err == nil || err.Error() != want {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}
