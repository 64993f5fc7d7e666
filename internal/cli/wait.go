package cli

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/spf13/cobra"
)

// healthPort is the port of the waypoint's readiness endpoint, which the
// kubelet probes.
const healthPort = 15021

func waitCommand() *cobra.Command {
	var timeout, period, requestMillis int
	var url string
	c := &cobra.Command{
		Use:   "wait",
		Short: "Wait until the waypoint is ready",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !strings.Contains(url, "://") { // a plain address, as in other commands
				address, err := parseHostPort(url, healthPort)
				if err != nil {
					return usageError{fmt.Errorf("--url: %w", err)}
				}
				url = "http://" + address + "/healthz/ready"
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), time.Duration(timeout)*time.Second)
			defer cancel()
			client := &http.Client{Timeout: time.Duration(requestMillis) * time.Millisecond}
			return waitUntilReady(ctx, client, url, time.Duration(period)*time.Millisecond)
		},
	}
	// The flag names and defaults match pilot-agent's.
	c.Flags().IntVar(&timeout, "timeoutSeconds", 60, "maximum time to wait, in seconds")
	c.Flags().IntVar(&requestMillis, "requestTimeoutMillis", 500, "timeout for each request, in milliseconds")
	c.Flags().IntVar(&period, "periodMillis", 500, "time between requests, in milliseconds")
	c.Flags().StringVar(&url, "url", "http://localhost:15021/healthz/ready", "readiness URL to poll")
	return c
}

func waitUntilReady(ctx context.Context, client *http.Client, url string, period time.Duration) error {
	var last string
	for {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
		if err != nil {
			return err
		}
		resp, err := client.Do(req)
		switch {
		case err != nil:
			// After the deadline, the previous error is the more informative
			// one.
			if ctx.Err() == nil {
				last = err.Error()
			}
		case resp.StatusCode == http.StatusOK:
			_ = resp.Body.Close()
			return nil
		default:
			last = resp.Status
			_ = resp.Body.Close()
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("the waypoint is not ready: %s", last)
		case <-time.After(period):
		}
	}
}
