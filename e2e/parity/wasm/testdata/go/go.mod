module example.com/plugin

go 1.27.0
