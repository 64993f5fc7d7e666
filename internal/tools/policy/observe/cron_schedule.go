package observe

import (
	"strings"
	"time"

	"github.com/robfig/cron/v3"
)

// cronRunsWithin reports whether a cron schedule runs at least once in every
// period of the given length. It returns false for an invalid schedule.
func cronRunsWithin(schedule string, period time.Duration, now time.Time) bool {
	// The time zone does not matter here, and its definition may not be
	// installed.
	if strings.HasPrefix(schedule, "TZ=") || strings.HasPrefix(schedule, "CRON_TZ=") {
		_, schedule, _ = strings.Cut(schedule, " ")
	}
	if strings.Contains(schedule, "TZ=") {
		// The parser panics on a time zone without a schedule.
		return false
	}
	s, err := cron.ParseStandard(strings.TrimSpace(schedule))
	if err != nil {
		return false
	}
	// Check a whole year, because a schedule may skip months. Advancing by at
	// least an hour limits the work for frequent schedules, and underestimates
	// a pause by at most an hour.
	for t, end := now.UTC(), now.AddDate(1, 0, 1); t.Before(end); {
		next := s.Next(t)
		if next.IsZero() || next.Sub(t) > period {
			return false
		}
		if t = t.Add(time.Hour); next.After(t) {
			t = next
		}
	}
	return true
}
