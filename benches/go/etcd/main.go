// The server of etcd, in the version that build.sh names. Debian's is older and slower.
package main

import (
	"os"

	"go.etcd.io/etcd/server/v3/etcdmain"
)

func main() { etcdmain.Main(os.Args) }
