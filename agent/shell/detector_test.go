package shell_test

import (
	"os"
	"strconv"
	"testing"
	"time"

	"towtank/agent/shell"
)

// Five agents gossip for ten minutes of virtual time (two with -short, or TOWTANK_HOURS hours), over a network that
// loses one packet in ten and delays the others. Each agent is paused now and then for up to 3 s, as on a busy machine.
// No node dies, so none may be declared dead: its Egress IPs would move needlessly.
func TestGossipTakesNobodyForDead(t *testing.T) {
	length := 10 * time.Minute
	if testing.Short() {
		length = 2 * time.Minute
	}
	if h, err := strconv.Atoi(os.Getenv("TOWTANK_HOURS")); err == nil {
		length = time.Duration(h) * time.Hour
	}
	onNetwork(t, 5, func(w *network) {
		w.lossPercent = 10
		names := []string{"n1", "n2", "n3", "n4", "n5"}
		var all []*member
		for _, name := range names {
			all = append(all, w.start(name, shell.MembersConfig{}))
		}
		pause := func(name string, length time.Duration) {
			l := w.at[w.peers[name]]
			l.paused.Store(true)
			time.Sleep(length)
			l.paused.Store(false)
		}
		for range 10 {
			// Sleep until the next pause of the same agent: the others have to find it again before that.
			time.Sleep(7 * time.Second)
			pause("n1", 3*time.Second)
		}
		for end := time.Now().Add(length); time.Now().Before(end); {
			// Sleep until the next pause: all agents run for up to a minute.
			time.Sleep(time.Duration(w.randomInt(60)) * time.Second)
			pause(names[w.randomInt(len(names))], time.Duration(w.randomInt(3000))*time.Millisecond)
		}
		for _, m := range all {
			m.expectAlwaysAlive("n1 n2 n3 n4 n5")
		}
	})
}
