package cli_test

import (
	"testing"
)

func TestRolloutAgainstFailsOnlyForNewFindings(t *testing.T) {
	old := "--rollout --against " + write(t, "old.yaml", api)
	expectOf(t, api, "--rollout", 1, "may delay its shutdown")
	expectOf(t, api, old, 0, "as in the earlier version", "No finding is new.")
	expectOf(t, api+deployment("db")+service("db", ""), old, 1, "Deployment default/db")
	expectOf(t, api, "--rollout --against "+write(t, "none.yaml", deployment("db")), 1, "Deployment default/api")
}
