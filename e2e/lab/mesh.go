package lab

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/gowaypoint/gowaypoint/e2e/lab/netns"
)

// clusterNames are the names of a [Mesh]'s clusters, networks and regions.
var clusterNames = [...]string{"east", "west"}

// A Mesh is two clusters on separate networks. They share a root certificate,
// and each istiod reads both API servers. A pod reaches the other cluster only
// through a load balancer. The calling process is the router between the
// clusters, so it reaches the load balancers too.
//
//	          this process
//	172.30.1.1 │        │ 172.30.2.1
//	172.30.1.2 │        │ 172.30.2.2      load balancers follow these addresses
//	         east      west
//	10.241.0.0/16      10.242.0.0/16      pods
type Mesh struct{ East, West *Cluster }

// A Cluster is one cluster of a [Mesh]. It runs in another process, so only
// those methods of [Lab] work that use the API server or istiod's CA.
type Cluster struct {
	*Lab
	Name string
	// Kubeconfig is the path of a kubeconfig for the API server.
	Kubeconfig string

	stateDir string
	process  *controlPlaneProcess
	stdin    io.Closer // closing it stops the cluster
}

// eastWestGatewayFormat is the Gateway of Istio's multicluster guide. The
// argument is the network.
const eastWestGatewayFormat = `
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  name: istio-eastwestgateway
  namespace: istio-system
  labels: {topology.istio.io/network: %s}
spec:
  gatewayClassName: istio-east-west
  listeners:
  - name: mesh
    port: 15008
    protocol: HBONE
    tls: {mode: Terminate, options: {gateway.istio.io/tls-terminate-mode: ISTIO_MUTUAL}}
`

// EastWestGatewaySelector selects the pods of a cluster's east-west gateway, in
// the namespace istio-system.
const EastWestGatewaySelector = "gateway.networking.k8s.io/gateway-name=istio-eastwestgateway"

// StartMesh starts two clusters with the given options, and with traffic
// capture and sidecar injection. Each has an east-west gateway that runs Istio's
// default proxy image, which options must provide. StartMesh must be called at
// most once per process, from a test that [Main] runs.
func StartMesh(ctx context.Context, options Options, logf func(string, ...any)) (_ *Mesh, err error) {
	if err := errors.Join(netns.SetLinkUp("lo"), enableForwarding()); err != nil {
		return nil, err
	}
	root, err := newCA("root", nil)
	if err != nil {
		return nil, err
	}
	m := &Mesh{East: &Cluster{}, West: &Cluster{}}
	defer func() {
		if err != nil {
			m.Stop()
		}
	}()
	errs := make([]error, len(clusterNames))
	var starting sync.WaitGroup
	for i, c := range m.Clusters() {
		starting.Go(func() { errs[i] = c.start(ctx, i+1, root, options, logf) })
	}
	starting.Wait()
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}
	for _, pair := range [][2]*Cluster{{m.East, m.West}, {m.West, m.East}} {
		c, other := pair[0], pair[1]
		secret, err := other.Istioctl(ctx, "create-remote-secret", "--name", other.Name,
			"--server", other.restConfig.Host, "--tls-server-name", "kubernetes")
		if err == nil {
			err = c.Apply(ctx, secret+"\n---"+fmt.Sprintf(eastWestGatewayFormat, c.Name))
		}
		if err != nil {
			return nil, err
		}
	}
	for _, c := range m.Clusters() {
		if _, err := c.WaitForReadyPods(ctx, c.istioNamespace, EastWestGatewaySelector, 1, 3*time.Minute); err != nil {
			return nil, fmt.Errorf("east-west gateway of %s: %w", c.Name, err)
		}
	}
	return m, nil
}

// Clusters returns East and West.
func (m *Mesh) Clusters() []*Cluster { return []*Cluster{m.East, m.West} }

// Stop stops both clusters. If GOWAYPOINT_LAB_ARTIFACTS is set, it copies their
// logs to that directory.
func (m *Mesh) Stop() {
	var stopping sync.WaitGroup
	for _, c := range m.Clusters() {
		if c.process != nil {
			stopping.Go(func() {
				_ = c.stdin.Close() // the process may have exited
				<-c.process.done
			})
		}
	}
	stopping.Wait()
}

// start runs the cluster with the given number, 1 or 2, in a copy of this
// process, and waits until it is ready.
func (c *Cluster) start(
	ctx context.Context, number int, root *certificateAuthority, options Options, logf func(string, ...any),
) error {
	c.Name = clusterNames[number-1]
	c.stateDir = filepath.Join(stateDir, c.Name)
	c.Kubeconfig = filepath.Join(c.stateDir, externalKubeconfig)
	if err := root.writeIntermediate(c.Name, filepath.Join(c.stateDir, caCertsDir)); err != nil {
		return err
	}
	cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
	cmd.Env = append(os.Environ(), envMember+"="+strconv.Itoa(number))
	if dir := os.Getenv(envArtifactsDir); dir != "" {
		cmd.Env = append(cmd.Env, envArtifactsDir+"="+filepath.Join(dir, c.Name))
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNET | unix.CLONE_NEWNS}
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	c.stdin = stdin
	if c.process, err = startProcess(c.Name, cmd); err != nil {
		return err
	}
	router := routerAddress(number)
	err = errors.Join(
		netlink.LinkAdd(&netlink.Veth{
			LinkAttrs:     netlink.LinkAttrs{Name: c.Name},
			PeerName:      uplink,
			PeerNamespace: netlink.NsPid(cmd.Process.Pid),
		}),
		netns.AddAddress(c.Name, router),
		netns.SetLinkUp(c.Name),
		json.NewEncoder(stdin).Encode(options))
	if err != nil {
		return err
	}
	for _, err := os.Stat(c.Kubeconfig); err != nil; _, err = os.Stat(c.Kubeconfig) {
		select {
		case <-c.process.done:
			return fmt.Errorf("cluster %s exited: %s", c.Name, c.process.logTail())
		case <-ctx.Done():
			return fmt.Errorf("cluster %s is not ready: %w: %s", c.Name, ctx.Err(), c.process.logTail())
		case <-time.After(100 * time.Millisecond):
		}
	}
	c.Lab = &Lab{
		logf:         logf,
		installation: chooseInstallation(),
		kubernetes:   &kubeControlPlane{toolsDir: os.Getenv(envToolsDir), kubeconfig: c.Kubeconfig},
		istiodIP:     router.Addr().Next().String(),
		clusterID:    c.Name,
	}
	return c.connectToAPIServer()
}

// routerAddress returns the address of the router on the link to the cluster
// with the given number. The cluster's node has the next address.
func routerAddress(number int) netip.Prefix {
	return netip.MustParsePrefix(fmt.Sprintf("172.30.%d.1/24", number))
}

// PodNetwork opens the network namespace of a running pod. Connections from it
// are treated like those of the pod's own programs. The caller must close it.
func (c *Cluster) PodNetwork(namespace, name string) (*netns.Namespace, error) {
	return netns.Open(filepath.Join(c.stateDir, podNetworksDir, namespace+"_"+name))
}

// PodLog returns the output of a pod, even if the pod has been deleted.
func (c *Cluster) PodLog(namespace, name string) (string, error) {
	data, err := os.ReadFile(filepath.Join(c.stateDir, "node", "logs", namespace+"_"+name+".log"))
	return string(data), err
}

// A certificateAuthority is the mesh's root, or the intermediate of one istiod.
type certificateAuthority struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

// newCA returns a CA that parent signs, or a root if parent is nil.
func newCA(name string, parent *certificateAuthority) (*certificateAuthority, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	ca := &certificateAuthority{
		key: key,
		cert: &x509.Certificate{
			Subject:               pkix.Name{Organization: []string{"lab"}, CommonName: name},
			NotBefore:             time.Now().Add(-time.Hour),
			NotAfter:              time.Now().Add(365 * 24 * time.Hour),
			IsCA:                  true,
			BasicConstraintsValid: true,
			KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageDigitalSignature,
		},
	}
	if parent == nil {
		parent = ca
	}
	der, err := x509.CreateCertificate(rand.Reader, ca.cert, parent.cert, key.Public(), parent.key)
	if err != nil {
		return nil, err
	}
	ca.cert, err = x509.ParseCertificate(der)
	return ca, err
}

// writeIntermediate writes a new CA below ca to dir, as the files of Istio's
// Secret cacerts.
func (ca *certificateAuthority) writeIntermediate(name, dir string) error {
	child, err := newCA(name, ca)
	if err != nil {
		return err
	}
	key, err := x509.MarshalECPrivateKey(child.key)
	if err != nil {
		return err
	}
	encode := func(kind string, der []byte) string {
		return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
	}
	root, own := encode("CERTIFICATE", ca.cert.Raw), encode("CERTIFICATE", child.cert.Raw)
	err = os.MkdirAll(dir, 0o755)
	for file, text := range map[string]string{
		"root-cert.pem":  root,
		"ca-cert.pem":    own,
		"cert-chain.pem": own + root,
		"ca-key.pem":     encode("EC PRIVATE KEY", key),
	} {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, file), []byte(text), 0o600))
	}
	return err
}
