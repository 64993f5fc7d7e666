package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/internal/cli/complete"
	"github.com/gowaypoint/gowaypoint/internal/cli/replicas"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/tap"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

func tapCommand() *cobra.Command {
	var service, path, status, client string
	var raw bool
	var target waypointSelectionFlags
	c := &cobra.Command{
		Use:   "tap [GATEWAY]",
		Short: "Stream a waypoint's requests with their decisions and failure reasons",
		Long: `Print a line for each request that the waypoint completes, with its status and the
reason for any denial or failure. At most 100 requests per second are shown for
each replica. The output reports how many were skipped.

` + waypointSelectionHelp,
		Example: `  waypoint tap -n shop --status denied
  waypoint tap -n shop cart-waypoint --service cart --json`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			base, err := target.adminURL(cmd, args)
			if err != nil {
				return err
			}
			q := url.Values{}
			for name, value := range map[string]string{
				"service": service, "path": path, "status": status, "client": client,
			} {
				if value != "" {
					q.Set(name, value)
				}
			}
			if base != "" {
				return printTapStream(cmd.Context(), base+"/tap?"+q.Encode(), raw, cmd.OutOrStdout())
			}
			if err := (tap.Filter{Status: status}).Check(); err != nil {
				return usageError{err}
			}
			return target.connectToWaypointPodsAndRun(cmd, args,
				func(ctx context.Context, set *replicas.WaypointPodTracker) error {
					return set.Tap(ctx, q, tapPrinter(cmd.OutOrStdout(), raw),
						func(coverage *admin.ReplicaQuerySummary) {
							fmt.Fprintf(cmd.ErrOrStderr(), "Tapping waypoint %s: %s\n", set.WaypointName(), coverage)
						})
				})
		},
	}
	target.registerIncludingAdminAddress(c)
	f := c.Flags()
	f.StringVar(&service, "service", "", "show only services whose hostname contains this text")
	f.StringVar(&path, "path", "", "show only paths with this prefix")
	f.StringVar(&status, "status", "", "show only this status (503), status class (5xx), \"denied\" or \"failed\"")
	f.StringVar(&client, "client", "", "show only clients whose identity or address contains this text")
	complete.FlagValues(c, "status", "denied", "failed", "2xx", "3xx", "4xx", "5xx")
	f.BoolVar(&raw, "json", false, "print each request as a line of JSON")
	return c
}

// printTapStream prints the tap stream at address, the URL of a single
// waypoint's /tap endpoint, until ctx is canceled.
func printTapStream(ctx context.Context, address string, raw bool, out io.Writer) error {
	err := replicas.ReadTap(ctx, address, tapPrinter(out, raw))
	var unreachable *url.Error
	switch {
	case ctx.Err() != nil:
		return nil //nolint:nilerr // an interrupt is the normal way to stop
	case errors.As(err, &unreachable):
		return adminUnreachableError(err)
	}
	return err
}

// tapPrinter returns a function that prints one message of the waypoint's live
// request stream (/tap) to out. It prints JSON if raw is true, and
// human-readable text otherwise. It omits heartbeat messages.
func tapPrinter(out io.Writer, raw bool) func(*admin.TapStreamMessage) error {
	return func(l *admin.TapStreamMessage) (err error) {
		switch {
		case l.Request == nil && l.DroppedRequestCount == 0:
		case raw:
			err = json.NewEncoder(out).Encode(l)
		default:
			_, err = io.WriteString(out, formatTapLine(l))
		}
		return err
	}
}

// formatTapLine formats one message of the waypoint's live request stream
// (/tap) as human-readable text. If the stream skipped requests, the result
// starts with a line that reports how many.
func formatTapLine(l *admin.TapStreamMessage) string {
	missed := ""
	if l.DroppedRequestCount > 0 {
		missed = fmt.Sprintf("… skipped %d requests; use filters to reduce the rate\n", l.DroppedRequestCount)
	}
	r := l.Request
	if r == nil {
		return missed
	}
	result := strconv.Itoa(r.Status)
	if r.Method == "" || r.Status == 0 {
		result = cmp.Or(r.Flags, "closed")
	}
	if r.Verdict == "denied" {
		result += " denied"
		if r.Policy != "" && r.Policy != telemetry.NoPolicy {
			result += " by policy " + r.Policy
		}
	}
	if r.RespondedBy == "application" && r.Status >= http.StatusBadRequest && r.Reason == "" {
		result += " from the application"
	}
	target := fmt.Sprintf("%s:%d%s", r.Service, r.Port, r.Path)
	if to := r.Backend + r.RewrittenPath; to != "" {
		target += " (sent to " + to + ")"
	}
	text := fmt.Sprintf("%s %s %s from %s: %s in %s", r.At.Local().Format(time.TimeOnly), cmp.Or(r.Method, "TCP"),
		target, r.Client, result,
		time.Duration(r.Millis*float64(time.Millisecond)).Round(100*time.Microsecond))
	if r.Reason != "" {
		text += ": " + r.Reason
	}
	return missed + sanitizeForTerminal(text) + "\n"
}
