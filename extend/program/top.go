package program

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/extend/program/internal/top"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

type topOptions struct {
	url        string
	interval   time.Duration
	once, json bool
	rows       int
	// stay is how often to look within a window: the waypoint stops counting when nobody has looked for half a minute.
	stay time.Duration
}

// adminPort is where a waypoint has its admin pages.
const adminPort = 15000

func topCommand() *cobra.Command {
	o := topOptions{stay: 10 * time.Second}
	c := &cobra.Command{
		Use:   "top",
		Short: "Show live traffic by route, policy and failure cause",
		Long: `Show request rates, errors, denials and latency per route, decisions per policy,
and failures per cause. Run the command in the waypoint's pod, or use kubectl
port-forward to reach its admin port.

The waypoint collects per-route statistics only while a client is watching, so
the first figures appear after one interval.`,
		Example: `  kubectl exec deploy/waypoint -- pilot-agent top --once
  kubectl port-forward deploy/waypoint 15000 & waypoint top
  waypoint top --once --json | jq '.policies[] | select(.result == "denied" and .in_window > 0)'`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if o.interval < 100*time.Millisecond {
				return usageError{fmt.Errorf("invalid --interval %v: must be at least 100ms", o.interval)}
			}
			var err error
			if o.url, err = baseURL(o.url, adminPort); err != nil {
				return usageError{fmt.Errorf("--admin: %w", err)}
			}
			return o.run(cmd.Context(), cmd.OutOrStdout())
		},
	}
	f := c.Flags()
	f.StringVar(&o.url, "admin", "http://localhost:15000", "address of the waypoint's admin port")
	f.DurationVar(&o.interval, "interval", 2*time.Second, "refresh interval")
	f.BoolVar(&o.once, "once", false, "print the statistics for one interval and exit")
	f.BoolVar(&o.json, "json", false, "print each interval as a line of JSON")
	f.IntVar(&o.rows, "rows", 20, "maximum number of rows per table")
	return c
}

// run shows windows until ctx ends.
func (o *topOptions) run(ctx context.Context, out io.Writer) error {
	before, err := look(ctx, o.url)
	if err != nil {
		return err
	}
	tick := time.NewTicker(o.interval)
	defer tick.Stop()
	stay := time.NewTicker(o.stay)
	defer stay.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-stay.C:
			_, _ = look(ctx, o.url) // the look that ends the window tells if it fails
			continue
		case <-tick.C:
		}
		now, err := look(ctx, o.url)
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
		w := top.Between(before, now)
		before = now
		if err := o.show(out, &w); err != nil || o.once {
			return err
		}
	}
}

// clearScreen puts the cursor at the top left and clears what is behind it.
const clearScreen = "\x1b[H\x1b[2J"

func (o *topOptions) show(out io.Writer, w *top.Window) error {
	if o.json {
		return json.NewEncoder(out).Encode(w)
	}
	text := w.Table(o.rows)
	switch {
	case o.once:
	case isTerminal(out):
		text = clearScreen + text
	default:
		text += "\n"
	}
	_, err := io.WriteString(out, text)
	return err
}

func isTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	return err == nil && info.Mode()&os.ModeCharDevice != 0
}

// look asks the admin port.
func look(ctx context.Context, base string) (*admin.Top, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, base+"/top", http.NoBody)
	if err != nil {
		return nil, fmt.Errorf("--admin %s: %w", base, err)
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, fmt.Errorf("cannot reach the waypoint's admin port (set its address with --admin): %w", err)
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s/top returned %s; check that --admin points to a gowaypoint admin port", base, resp.Status)
	}
	var t admin.Top
	if err := json.NewDecoder(resp.Body).Decode(&t); err != nil {
		return nil, fmt.Errorf("%s/top: %w", base, err)
	}
	return &t, nil
}
