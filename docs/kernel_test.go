package docs_test

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"towtank/scenarios/lang"
)

// TestKernelList checks that e2e/kernel.txt lists a scenario for each behaviour, and every scenario that
// DATAPATHS.md names. Only scenarios that run on the kernel backend count.
func TestKernelList(t *testing.T) {
	read := func(name string) string {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	forKernel := func(name string) bool {
		f, err := lang.Parse(name, []byte(read("../scenarios/"+name+".scenario")))
		return err == nil && f.RunsOn("kernel")
	}
	listed := map[string]bool{}
	line := regexp.MustCompile(`(?m)^scenarios/(.*)\.scenario$`)
	for _, m := range line.FindAllStringSubmatch(read("../e2e/kernel.txt"), -1) {
		listed[m[1]] = true
		if !forKernel(m[1]) {
			t.Errorf("e2e/kernel.txt: %s is not for the backend kernel", m[1])
		}
	}
	files := scenarioFiles(t)
	passed := readPassed(t)
	for _, b := range behaviours {
		able := slices.DeleteFunc(scenariosOf(t, b, files, passed), func(s scenario) bool { return !forKernel(s.name) })
		if len(able) > 0 && !slices.ContainsFunc(able, func(s scenario) bool { return listed[s.name] }) {
			t.Errorf("e2e/kernel.txt has no file that shows %s, such as %s", b.id, able[0].name)
		}
	}
	page := strings.ReplaceAll(read("../agent/pipeline/DATAPATHS.md"), "scenarios/", "")
	for _, word := range regexp.MustCompile(`\w+/[\w-]+`).FindAllString(page, -1) {
		if _, err := os.Stat("../scenarios/" + word + ".scenario"); err == nil && forKernel(word) && !listed[word] {
			t.Errorf("e2e/kernel.txt lacks %s, which DATAPATHS.md names", word)
		}
	}
}
