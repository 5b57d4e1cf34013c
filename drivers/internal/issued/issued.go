// Package issued gives database servers the certificate that the cluster has issued to their node.
package issued

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"

	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// PairFile is the name of a server's copy of the node's certificate and key.
const PairFile = "server.pem"

// WorkloadOf returns the directory of the node's certificate. It is in the agent's data directory, two
// levels above that of the resource.
func WorkloadOf(resource owned.Place) tlsx.Workload {
	return tlsx.WorkloadIn(filepath.Dir(filepath.Dir(resource.String())))
}

// Pair returns the node's certificate and key.
func Pair(from tlsx.Workload) ([]byte, error) {
	pair, err := from.Pair()
	if err != nil {
		return nil, fmt.Errorf("the agent has no valid workload certificate yet; see its log: %w", err)
	}
	return pair, nil
}

// Install copies the node's certificate to PairFile in dir, where the server's user can read it, and returns
// the file's content. It keeps an earlier copy if the node has none.
func Install(from tlsx.Workload, dir string, a owned.Account) ([]byte, error) {
	root, err := os.OpenRoot(dir) // the server's user could make the file a link
	if err != nil {
		return nil, err
	}
	defer root.Close()
	installed, missing := root.ReadFile(PairFile)
	switch pair, err := Pair(from); {
	case err != nil && missing != nil:
		return nil, err
	case err != nil || bytes.Equal(pair, installed):
		return installed, nil
	default:
		return pair, a.Write(dir, PairFile, pair)
	}
}
