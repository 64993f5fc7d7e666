package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/internal/kube/replicas"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/top"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

type topOptions struct {
	refreshInterval       time.Duration
	printOnce, outputJSON bool
	maxRows               int
	// keepaliveInterval is the longest time between two samples. The waypoint
	// stops collecting per-route statistics after 30 seconds without a sample.
	keepaliveInterval time.Duration
}

func topCommand() *cobra.Command {
	o := topOptions{keepaliveInterval: 10 * time.Second}
	var target waypointSelectionFlags
	c := &cobra.Command{
		Use:   "top [GATEWAY]",
		Short: "Show live traffic by route, policy and failure cause",
		Long: `Show request rates, errors, denials and latency per route, TCP connections and
bytes per client, decisions per policy, and failures per cause. The waypoint
collects per-route statistics only while a client is watching, so the first
figures appear after one interval. In a terminal, problems come first, and q quits.

` + waypointSelectionHelp,
		Example: `  waypoint top -n shop
  waypoint top -n shop cart-waypoint --once
  waypoint top -n shop --once -o json | jq '.policies[] | select(.result == "denied" and .in_window > 0)'`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if o.refreshInterval < 100*time.Millisecond {
				return usageError{fmt.Errorf("invalid --interval %v: must be at least 100ms", o.refreshInterval)}
			}
			base, err := target.adminURL(cmd, args)
			if err != nil {
				return err
			}
			if base != "" {
				return o.run(cmd.Context(), cmd.OutOrStdout(), adminSampler(base))
			}
			return target.withPods(cmd, args, func(ctx context.Context, set *replicas.Tracker) error {
				return o.run(ctx, cmd.OutOrStdout(), func(ctx context.Context) (*admin.TopResponse, error) {
					return set.MergedTopSnapshot(ctx), nil
				})
			})
		},
	}
	target.registerIncludingAdminAddress(c)
	f := c.Flags()
	f.DurationVar(&o.refreshInterval, "interval", 2*time.Second, "refresh interval")
	f.BoolVar(&o.printOnce, "once", false, "print the statistics for one interval and exit")
	registerJSONLines(c, &o.outputJSON)
	f.IntVar(&o.maxRows, "rows", 20, "maximum number of rows per table")
	return c
}

// A trafficSampler returns a waypoint's current cumulative traffic statistics.
type trafficSampler func(context.Context) (*admin.TopResponse, error)

// run implements "waypoint top". After each refresh interval, it prints the
// waypoint's traffic statistics for that interval to out, until ctx is
// canceled.
func (o *topOptions) run(ctx context.Context, out io.Writer, sample trafficSampler) error {
	before, err := sample(ctx)
	if err != nil {
		return err
	}
	show := func(s *top.IntervalStats) error { return o.printIntervalStats(out, s) }
	if f, _ := asTerminal(out); f != nil && !o.printOnce && !o.outputJSON {
		var quit context.CancelFunc
		ctx, quit = context.WithCancel(ctx)
		defer quit()
		terminal := top.OpenTerminal(os.Stdin, f, o.maxRows, quit)
		defer terminal.Close()
		show = func(s *top.IntervalStats) error {
			terminal.Show(s)
			return nil
		}
	}
	tick := time.NewTicker(o.refreshInterval)
	defer tick.Stop()
	keepalive := time.NewTicker(o.keepaliveInterval)
	defer keepalive.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-keepalive.C:
			// The sample at the end of the interval reports any error.
			_, _ = sample(ctx)
			continue
		case <-tick.C:
		}
		now, err := sample(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
		s := top.NewIntervalStats(before, now)
		before = now
		if err := show(&s); err != nil || o.printOnce {
			return err
		}
	}
}

func (o *topOptions) printIntervalStats(out io.Writer, s *top.IntervalStats) error {
	if o.outputJSON {
		return json.NewEncoder(out).Encode(s)
	}
	text := s.Table(o.maxRows)
	if f, columns := asTerminal(out); f != nil {
		text = strings.Join(s.Screen(columns, math.MaxInt, o.maxRows), "\n") + "\n"
	} else if !o.printOnce {
		text += "\n"
	}
	_, err := io.WriteString(out, text)
	return err
}

// asTerminal returns w and its width if it is a terminal that can move its
// cursor. Otherwise, it returns nil.
func asTerminal(w io.Writer) (terminal *os.File, columns int) {
	f, ok := w.(*os.File)
	if !ok || os.Getenv("TERM") == "dumb" {
		return nil, 0
	}
	if columns, _, ok = top.TerminalSize(f); !ok {
		return nil, 0
	}
	return f, columns
}

// adminSampler returns a trafficSampler that reads the statistics from the
// admin port whose URL is base.
func adminSampler(base string) trafficSampler {
	return func(ctx context.Context) (*admin.TopResponse, error) {
		body, err := replicas.Fetch(ctx, base+"/top")
		if status, ok := errors.AsType[*replicas.StatusError](err); ok {
			return nil, fmt.Errorf("%s/top returned status %d; check that --admin points to a gowaypoint admin port",
				base, status.Code)
		} else if err != nil {
			return nil, adminUnreachableError(err)
		}
		var t admin.TopResponse
		if json.Unmarshal(body, &t) != nil || t.TakenAt.IsZero() {
			return nil, fmt.Errorf("%s is not the admin port of a waypoint", base)
		}
		return &t, nil
	}
}
