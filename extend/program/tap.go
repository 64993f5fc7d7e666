package program

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/extend/program/internal/complete"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

func tapCommand() *cobra.Command {
	var base, service, path, status, client string
	var raw bool
	c := &cobra.Command{
		Use:   "tap",
		Short: "Stream a waypoint's requests with their decisions and failure reasons",
		Long: `Print a line for each request that the waypoint completes, with its status and the
reason for any denial or failure. Run the command in the waypoint's pod, or use
kubectl port-forward to reach its admin port.

At most 100 requests per second are shown. The output reports how many were
skipped.`,
		Example: `  kubectl exec deploy/waypoint -- pilot-agent tap --status denied
  kubectl port-forward deploy/waypoint 15000 & waypoint tap --service cart.shop --json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			base, err := baseURL(base, adminPort)
			if err != nil {
				return usageError{fmt.Errorf("--admin: %w", err)}
			}
			q := url.Values{}
			for name, value := range map[string]string{"service": service, "path": path, "status": status, "client": client} {
				if value != "" {
					q.Set(name, value)
				}
			}
			return showTap(cmd.Context(), base+"/tap?"+q.Encode(), raw, cmd.OutOrStdout())
		},
	}
	f := c.Flags()
	f.StringVar(&base, "admin", "http://localhost:15000", "address of the waypoint's admin port")
	f.StringVar(&service, "service", "", "show only services whose hostname contains this text")
	f.StringVar(&path, "path", "", "show only paths with this prefix")
	f.StringVar(&status, "status", "", "show only this status (503), status class (5xx), \"denied\" or \"failed\"")
	f.StringVar(&client, "client", "", "show only clients whose identity or address contains this text")
	complete.Values(c, "status", "denied", "failed", "2xx", "3xx", "4xx", "5xx")
	f.BoolVar(&raw, "json", false, "print each request as a line of JSON")
	return c
}

// showTap writes lines until ctx ends.
func showTap(ctx context.Context, address string, raw bool, out io.Writer) error {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, address, http.NoBody)
	if err != nil {
		return fmt.Errorf("--admin: %w", err)
	}
	answer, err := http.DefaultClient.Do(r)
	if err != nil {
		return fmt.Errorf("cannot reach the waypoint's admin port (set its address with --admin): %w", err)
	}
	defer func() { _ = answer.Body.Close() }() // it was read only
	if answer.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(io.LimitReader(answer.Body, 4096)) // the status says enough without
		return fmt.Errorf("the waypoint returned %s: %s", answer.Status, strings.TrimSpace(string(text)))
	}
	lines := bufio.NewScanner(answer.Body)
	lines.Buffer(nil, 1<<20) // a line has some texts of 512 bytes each
	for lines.Scan() {
		var l admin.TapLine
		if err := json.Unmarshal(lines.Bytes(), &l); err != nil {
			return fmt.Errorf("%s: %w", address, err)
		}
		switch {
		case l.Request == nil && l.Missed == 0:
		case raw:
			_, err = fmt.Fprintln(out, lines.Text())
		default:
			_, err = io.WriteString(out, tapText(&l))
		}
		if err != nil {
			return err
		}
	}
	if ctx.Err() != nil {
		return nil // the user has seen enough
	}
	return cmp.Or(lines.Err(), io.ErrUnexpectedEOF)
}

// tapText is a line for people.
func tapText(l *admin.TapLine) string {
	missed := ""
	if l.Missed > 0 {
		missed = fmt.Sprintf("… skipped %d requests; use filters to reduce the rate\n", l.Missed)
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
	text := fmt.Sprintf("%s %s %s:%d%s from %s: %s in %s", r.At.Local().Format(time.TimeOnly), cmp.Or(r.Method, "TCP"), r.Service, r.Port, r.Path, r.Client, result,
		time.Duration(r.Millis*float64(time.Millisecond)).Round(100*time.Microsecond))
	if r.Reason != "" {
		text += ": " + r.Reason
	}
	return missed + strings.Map(func(c rune) rune {
		if unicode.IsPrint(c) {
			return c
		}
		return '?'
	}, text) + "\n"
}
