package cli

import (
	"cmp"
	"strings"

	"github.com/spf13/cobra"

	"towtank/e2e/netns"
	"towtank/internal/guest"
)

// defaultGuests bounds --jobs on the backend kernel if it is not given: a guest takes up to 4 GB.
const defaultGuests = 4

// guests returns the backend kernel with the versions that flags name.
func (t *terminal) guests(s guest.System) (*guest.Backend, error) {
	s.Linux, s.OpenVSwitch = cmp.Or(s.Linux, guest.Default.Linux), cmp.Or(s.OpenVSwitch, guest.Default.OpenVSwitch)
	if err := s.Check(); err != nil {
		return nil, wrongf("%v", err)
	}
	return &guest.Backend{System: s, Log: t.err}, nil
}

func choices(all []string, usual string) string {
	return strings.Join(all, ", ") + " (default " + usual + ")"
}

// towtank guest is what the backend kernel runs inside its virtual machines. It is not for people.
func newGuest(t *terminal) *cobra.Command {
	return &cobra.Command{
		Use: guest.Command, Hidden: true, Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error { return guest.Serve(t.in, t.out, netns.Run) },
	}
}
