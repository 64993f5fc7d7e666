package authzcmd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/prometheus/common/model"
	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/internal/shared/complete"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/traffic"
)

func observeCommand() *cobra.Command {
	var server prometheusFlags
	var namespaces []string
	var output string
	since := model.Duration(14 * 24 * time.Hour) // Prometheus keeps 15 days by default.
	c := &cobra.Command{
		Use:   "observe --prometheus <url> -n <namespace>",
		Short: "List a namespace's callers from the metrics in Prometheus",
		Long: `List the clients that called the Services and pods of a namespace, according to
Istio's standard metrics from waypoints, ztunnels and sidecars. A client that made
a single request is included. Metrics do not record methods or paths.

The output is JSON Lines. "waypoint authz suggest" and "waypoint authz replay" read
it like an access log. If a route sends calls to another Service, replay misses the
policies of the Service that was called, so use "waypoint authz ready" instead.

Exit codes: 0 on success, 2 on an error, if no calls were found, or if Prometheus
warns that its result may be incomplete.`,
		Example: "  waypoint authz observe --prometheus http://localhost:9090 -n shop --since 14d > calls.jsonl",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if len(namespaces) == 0 {
				return errors.New("no namespace specified; use -n")
			}
			history, err := server.readCallHistory(cmd, namespaces, since)
			if err != nil {
				return err
			}
			calls := history.Calls()
			if output == "text" {
				err = writeCallTable(cmd.OutOrStdout(), calls)
			} else {
				err = traffic.WriteCalls(cmd.OutOrStdout(), history.ObservationWindow, calls)
			}
			if err != nil {
				return err
			}
			writeIncompleteMetricsWarnings(cmd.ErrOrStderr(), history.ObservationWindow)
			if text := history.SeveralClusters(); text != "" {
				fmt.Fprintln(cmd.ErrOrStderr(), "warning:", text)
			}
			switch {
			case len(history.Warnings) > 0:
				return errors.New("the list of calls may be incomplete")
			case len(calls) == 0:
				return fmt.Errorf("no calls to namespace %s were found; check that Prometheus scrapes the waypoints and ztunnels",
					strings.Join(namespaces, ", "))
			}
			return nil
		},
	}
	server.register(c)
	c.Flags().StringSliceVarP(&namespaces, "namespace", "n", nil,
		"namespace of the Services that were called (required, repeatable)")
	c.Flags().Var(&since, "since", "how far back to read, such as 36h or 4w")
	c.Flags().StringVarP(&output, "output", "o", "json", "output format: text or json (one object per line)")
	complete.FlagValues(c, "output", "text", "json")
	return c
}

func writeCallTable(out io.Writer, calls []traffic.Summary) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "CLIENT\tDESTINATION\tPROTOCOL\tREPORTER\tCOUNT\tDENIED")
	for _, s := range calls {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%d\t%t\n", cmp.Or(s.ClientIdentity, "(no identity)"),
			cmp.Or(s.Service, s.Namespace+"/"+s.Workload), s.Protocol, s.MetricReporter, s.Count, s.Denied)
	}
	return w.Flush()
}
