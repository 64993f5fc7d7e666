package cli

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"time"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/internal/kube/replicas"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

func dashboardCommand() *cobra.Command {
	var f waypointSelectionFlags
	var listen string
	c := &cobra.Command{
		Use:   "dashboard [GATEWAY]",
		Short: "Serve the admin UI for all replicas of a waypoint",
		Long: `Serve the admin UI on this machine, with the merged data of all of the waypoint's
pods. The dashboard is read-only and accepts only local requests. It runs until
you interrupt it.

GATEWAY defaults to the namespace's only waypoint, to "waypoint", or to the one
that the namespace's labels name, which may be in another namespace. You need
kubectl, and permission to list pods and to create pods/portforward.`,
		Example: `  waypoint dashboard -n shop
  waypoint dashboard -n shop cart-waypoint --listen localhost:8000`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(c *cobra.Command, args []string) error {
			listener, err := listenLoopback(listen)
			if err != nil {
				return err
			}
			defer func() { _ = listener.Close() }()
			return f.withPods(c, args, func(ctx context.Context, set *replicas.Tracker) error {
				server := &http.Server{
					Handler:           admin.NewMultiReplicaUIHandler(set),
					ReadHeaderTimeout: 10 * time.Second,
				}
				defer context.AfterFunc(ctx, func() { _ = server.Close() })()
				fmt.Fprintf(c.OutOrStdout(), "Waypoint %s: %s\nDashboard: http://%s/\nPress Ctrl+C to stop.\n",
					set.WaypointName(), set.MergedTopSnapshot(ctx).QueriedReplicas, listener.Addr())
				return server.Serve(listener)
			})
		},
	}
	f.register(c)
	c.Flags().StringVar(&listen, "listen", "", "loopback address for the dashboard (default 127.0.0.1:15080, or a free port if it is in use)")
	return c
}

// dashboardPort is the default port of "waypoint dashboard". It differs from
// the admin port so that it does not conflict with a kubectl port-forward to
// that port.
const dashboardPort = 15080

// listenLoopback listens on the given address for the dashboard. It returns an
// error unless that is a loopback address, because the dashboard has no
// authentication.
func listenLoopback(text string) (net.Listener, error) {
	if text == "" {
		if listener, err := net.Listen("tcp", joinHostPort("127.0.0.1", dashboardPort)); err == nil {
			return listener, nil
		}
		text = "127.0.0.1:0"
	}
	hostAndPort, err := parseHostPort(text, dashboardPort)
	if err != nil {
		return nil, usageError{fmt.Errorf("--listen: %w", err)}
	}
	if host, _, _ := net.SplitHostPort(hostAndPort); host != "localhost" && !net.ParseIP(host).IsLoopback() {
		return nil, usageError{errors.New("--listen must be a loopback address, because the dashboard has no authentication")}
	}
	return net.Listen("tcp", hostAndPort)
}
