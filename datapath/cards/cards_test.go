package cards

import (
	"testing"

	"towtank/datapath/host"
)

func TestTablesOfCardsAreOurs(t *testing.T) {
	const last = FirstTable + Max - 1
	if !host.IsOurTable(last) || host.IsOurTable(last+1) {
		t.Errorf("the agent's route tables must end with %d, the table of the last card", last)
	}
}
