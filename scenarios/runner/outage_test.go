package runner_test

import (
	"testing"

	. "github.com/onsi/gomega"
)

func TestOutages(t *testing.T) {
	const (
		stream = "stream s " + toWeb + " every=100ms\nadvance 1050ms\n"
		// twoGaps begin between two packets, and end with the first packet after the repair.
		twoGaps = stream + "loss n1 n2 100\nadvance 400ms\nloss n1 n2 0\nadvance 1s\n" +
			"apply deny.yaml\nadvance 2s\ndelete deny.yaml\nadvance 1s\n"
		// oneOfFour has four endpoints, of which one is unreachable for three seconds.
		oneOfFour = "pod default/a node=n1 app=web\npod default/b node=n1 app=web\npod default/c node=n1 app=web\n" +
			"settle\n" + stream + "loss n1 n2 100\nadvance 3s\nloss n1 n2 0\nadvance 1s\n"
	)
	for _, c := range []struct{ lines, outcome, pattern string }{
		{twoGaps + "stream-stop s expect outage<=2100ms", "pass", ""},
		{twoGaps + "stream-stop s expect outage<=1900ms", "fail", `(?s)outage=(2|1\.9)[.\d]*s.*` +
			`gap at 1.05s, for 450ms: after line 11 \(loss n1 n2 100\), .*` +
			`gap at 2.4\d+s, for (2|1\.9)[.\d]*s: after line 15 \(apply deny.yaml\), NetworkPolicy default/deny`},
		{stream + "node-down n2\nadvance 1s\nstream-stop s expect outage<=5s", "fail",
			`(?s)has not recovered.*gap at 1.05s, for 1s and not ended`},
		{oneOfFour + "stream-stop s expect outage<=2900ms", "fail", `outage=3.05s`},
		{oneOfFour + "stream-stop s expect outage<=3100ms", "pass", ""},
		{throughBalancer + "gcp\npod default/b node=n3 app=web\nadvance 10s\npod-delete default/web\nadvance 30s\n" +
			"stream-stop s expect outage<=20s", "fail", `gap at 10s, for 24(\.0\d+)?s: .*gcp sends to n2 for up to 24s`},
		{"stream s " + toWeb + " every=10s\nadvance 1s\nloss n1 n3 100\nadvance 5s\nloss n1 n3 0\nadvance 5s\n" +
			"stream-stop s expect outage<=1s", "fail interval-too-long", "sends every 10s"},
		{stream + "stream-stop s expect outage=1s", "invalid", `found "outage=1s", allowed: outage<=…`},
	} {
		g := NewWithT(t)
		got := runInShop("", c.lines)
		g.Expect(got.outcome).To(Equal(c.outcome), "%s\n%s", c.lines, got.report)
		g.Expect(got.report).To(MatchRegexp(c.pattern))
	}
}
