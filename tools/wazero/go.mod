// What runs WebAssembly, for make replay. See ../README.md.
module github.com/forestall/forestall/tools/wazero

go 1.27.0

require github.com/tetratelabs/wazero v1.12.0

require golang.org/x/sys v0.44.0 // indirect
