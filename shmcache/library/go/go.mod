module shmcache

go 1.19
