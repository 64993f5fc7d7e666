package proxyproc

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"syscall"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
)

// BuildPilotAgent builds Istio's agent with the tags of its release, which make it
// smaller. root is the result of [ModuleRoot].
func BuildPilotAgent(ctx context.Context, root, binary string) error {
	// Only this module has the agent's dependencies.
	module := filepath.Join(root, "e2e", "gatewayapi")
	return Build(ctx, module, "istio.io/istio/pilot/cmd/pilot-agent", binary,
		"-tags=agent,disable_pgv,grpcnotrace,retrynotrace")
}

// ErrAgentNeedsCgroup is the error for [ProxySetup.PilotAgent] without a cgroup.
var ErrAgentNeedsCgroup = errors.New("measuring pilot-agent and Envoy together requires a cgroup")

// An envoyPod is pilot-agent and the Envoy that it has started. Its PID is the
// agent's.
type envoyPod struct {
	*process
	agent  *waypointProcess
	cgroup *Cgroup
}

// startEnvoyPod starts s.PilotAgent, and waits until its Envoy is ready.
func startEnvoyPod(ctx context.Context, s ProxySetup, envoyBinary string) (_ Proxy, err error) {
	if s.Cgroup == nil {
		return nil, ErrAgentNeedsCgroup
	}
	if s.ControlPlane != nil {
		return nil, errors.New("pilot-agent cannot use an existing control plane")
	}
	if envoyBinary == "" {
		if envoyBinary, err = envoy.Binary(ctx); err != nil {
			return nil, err
		}
	}
	resources, err := s.Config.GenerateXDSResources()
	if err != nil {
		return nil, err
	}
	resources.AdaptToStockEnvoy()
	control, err := testmesh.NewControlPlane(resources, nil)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			control.Close()
			err = errors.Join(err, killAll(s.Cgroup))
		}
	}()
	c, err := newAgentContainer(s, envoyBinary, control)
	if err != nil {
		return nil, err
	}
	// Without the first, the agent would look for a cloud's metadata server. Istio
	// sets the second to the container's limit.
	s.Env = append(s.Env, "CLOUD_PLATFORM=none", "GOMEMLIMIT=1GiB")
	agent, err := c.start(ctx, s)
	if err != nil {
		return nil, err
	}
	return &envoyPod{process: agent.process, agent: agent, cgroup: s.Cgroup}, nil
}

func newAgentContainer(s ProxySetup, envoyBinary string, control *testmesh.ControlPlane) (*container, error) {
	c, err := newContainer(s, s.PilotAgent, control)
	if err != nil {
		return nil, err
	}
	c.onStop = control.Close
	// The bootstrap lacks Istio's listeners for probes and scrapes.
	c.readyPort = c.statusPort
	c.prometheusPort = c.adminPort
	const bootstrapFile = "etc/istio/proxy/bootstrap.json"
	c.proxyConfig["customConfigFile"] = bootstrapFile
	if c.files[bootstrapFile], err = testmesh.EnvoyAgentBootstrap(c.adminPort, s.Identity); err != nil {
		return nil, err
	}
	c.proxyConfig["binaryPath"], err = s.Cgroup.uncachedCopy(envoyBinary)
	return c, err
}

// Stop implements [Proxy].
func (p *envoyPod) Stop() error {
	err := p.process.Stop()
	return errors.Join(err, killAll(p.cgroup))
}

// killAll ends the processes that the agent has left in its cgroup, and waits until
// they are gone. They are not children of this process, so it has to poll.
func killAll(c *Cgroup) error {
	for deadline := time.Now().Add(10 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		pids, err := c.PIDs()
		if err != nil || len(pids) == 0 {
			return err
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("the processes %v did not exit", pids)
		}
		for _, pid := range pids {
			_ = syscall.Kill(pid, syscall.SIGKILL) // fails if it has just exited
		}
	}
}
