"""`shmcache bench languages`: Redis clients with libshmcache."""
