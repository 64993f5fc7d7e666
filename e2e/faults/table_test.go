package faults

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// cell is a row of cells.md.
type cell struct {
	who, place, fault string
	gets              string // what the client gets
	from, to          time.Duration
}

func (c cell) String() string { return c.who + ", " + c.place + ", " + c.fault }

// atOnce is less than any time for which the waypoint waits.
const atOnce = 1500 * time.Millisecond

// readCells reads cells.md: the table of cells, and the one of those that are absent.
func readCells(t *testing.T) (cells []cell) {
	t.Helper()
	text, err := os.ReadFile("cells.md")
	testutil.NoError(t, err)
	known := map[string]int{}
	for line := range strings.Lines(string(text)) {
		row := strings.Split(strings.Trim(strings.TrimSpace(line), "|"), "|")
		for i := range row {
			row[i] = strings.TrimSpace(row[i])
		}
		switch {
		case len(row) < 4 || strings.HasPrefix(row[0], "--") || row[0] == "Party":
		case len(row) == 4 && row[3] != "": // absent, for a reason
			for f := range strings.SplitSeq(row[2], ", ") {
				known[row[0]+": "+row[1]+": "+f]++
			}
		case len(row) == 5:
			c := cell{who: row[0], place: row[1], fault: row[2], gets: row[3]}
			c.from, c.to, err = times(row[4])
			if err != nil {
				t.Errorf("cells.md: %s: %v", c, err)
			}
			if parties[c.who].places[c.place] == nil {
				t.Errorf("cells.md: %s: nobody tries that", c)
			}
			cells = append(cells, c)
			known[c.who+": "+c.place+": "+c.fault]++
		default:
			t.Errorf("cells.md: %d columns in %s", len(row), line)
		}
	}
	for who, all := range parties {
		for place := range all.places {
			for _, fault := range faults {
				if what := who + ": " + place + ": " + fault; known[what] != 1 {
					t.Errorf("cells.md has %d rows for %s, want one: what comes of it, or why there is none", known[what], what)
				}
			}
		}
	}
	return cells
}

// times reads when something happens: "immediately", "after 2 s", "after 2 to 6 s".
func times(text string) (from, to time.Duration, err error) {
	if text == "immediately" {
		return 0, atOnce, nil
	}
	words := strings.Fields(text)
	if len(words) < 3 || words[0] != "after" || words[len(words)-1] != "s" {
		return 0, 0, fmt.Errorf("when is %q?", text)
	}
	var seconds []float64
	for _, w := range slices.DeleteFunc(words[1:len(words)-1], func(w string) bool { return w == "to" }) {
		n, err := strconv.ParseFloat(w, 64)
		if err != nil {
			return 0, 0, err
		}
		seconds = append(seconds, n)
	}
	in := func(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }
	return in(seconds[0]) * 9 / 10, in(seconds[len(seconds)-1]) + atOnce, nil
}

// check says what of an outcome is not as the cell promises. busy is what the machine may have added to the time.
func (c cell) check(o outcome, busy time.Duration) error {
	if o.gets != c.gets || o.after < c.from || o.after > c.to+busy {
		return fmt.Errorf("a client gets %s after %s; want %s after %s to %s", o.gets, o.after.Round(time.Millisecond), c.gets, c.from, c.to)
	}
	return nil
}
