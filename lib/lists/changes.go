package lists

// Changes compares two lists of lines, whatever their order. It returns each line that is only in oldLines with the
// prefix "gone:", and then each line that is only in newLines with the prefix "new:". A line that both lists have
// counts as often as it occurs.
func Changes(oldLines, newLines []string) []string {
	return append(surplus("gone: ", oldLines, newLines), surplus("new:  ", newLines, oldLines)...)
}

// surplus returns, with the prefix, the lines that remain after each of others has cancelled one equal line.
func surplus(prefix string, lines, others []string) (out []string) {
	counts := make(map[string]int, len(others))
	for _, line := range others {
		counts[line]++
	}
	for _, line := range lines {
		if counts[line] > 0 {
			counts[line]--
		} else {
			out = append(out, prefix+line)
		}
	}
	return out
}
