package ovs

// CookiesSuffice reports whether an audit would find all flows without a search.
func (s *Switch) CookiesSuffice() (bool, error) {
	of, _, _, err := s.conns()
	if err != nil {
		return false, err
	}
	_, complete, err := of.readByCookies(s.cfg.LearnedTables)
	return complete, err
}
